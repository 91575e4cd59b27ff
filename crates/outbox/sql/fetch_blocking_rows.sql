-- Returns the primary keys of the rejected rows that block the aggregates $1, so that they can be retried.
select o.id, o.created_at, o.shard, false as loaded
  from outbox_blocked b
  join outbox o on o.id = b.outbox_id and o.created_at = b.created_at
 where b.aggregate_id = any ($1::text[])
   and o.published_at is null and o.parked_at is null and o.discarded_at is null
