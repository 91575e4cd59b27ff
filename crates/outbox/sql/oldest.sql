-- The id of the oldest pending row at or above the id $1.
select min(pending.id)
  from (select o.id
          from outbox o
         where o.id >= $1::bigint
           and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
         order by o.id, o.created_at
         limit 1) pending
