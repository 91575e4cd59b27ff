-- Whether the inbox still lacks the event of `m`, a row of inbox_missing. An id can be stored in either of two forms.
not exists (select from processed_outbox_ids p
             where (p.outbox_id, p.source, p.event_id) = (0, '', m.event_id) and (p.consumer = m.consumer) is true
            offset 0)
and not exists (select from processed_outbox_ids p
                 where (p.outbox_id, p.event_id) = (nullif(m.outbox_id, 0), m.event_id)
                   and (p.consumer = m.consumer) is true
                offset 0)
