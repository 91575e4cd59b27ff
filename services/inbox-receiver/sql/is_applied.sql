-- Whether the inbox of consumer $1 has the id of `event`, a row of the surrounding query.
-- IS TRUE keeps the planner from using the index on the consumer, which it might do on an empty table.
(select true from processed_outbox_ids p
  where (p.outbox_id, p.source, p.event_id) = (0, '', event.event_id) and (p.consumer = $1) is true) is not null
