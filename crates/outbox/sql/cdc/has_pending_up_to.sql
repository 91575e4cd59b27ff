-- Whether a pending row has an id above the stored watermark (outbox_bound.low) and at most $1. Also true if any row is
-- requeued (listed in outbox_recalled).
select coalesce((
           select o.id
             from outbox o
            where o.id > (select low from outbox_bound)
              and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
            order by o.id, o.created_at
            limit 1) <= $1, false)
       or exists (select from outbox_recalled)
