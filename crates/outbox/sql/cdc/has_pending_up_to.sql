-- Whether a row with an id up to $1 is pending above the watermark, or any row is requeued.
select coalesce((
           select o.id
             from outbox o
            where o.id > (select low from outbox_bound)
              and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
            order by o.id, o.created_at
            limit 1) <= $1, false)
       or exists (select from outbox_recalled)
