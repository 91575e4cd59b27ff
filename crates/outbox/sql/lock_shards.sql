-- Locks up to $4 of the shards in the array $1, and skips those that another publisher holds. Tries them in ascending
-- order, starting at shard $3 and wrapping around.
-- $2: only shards whose `streamed` column has this value are locked (true for CDC, false for polling, null for
-- connector mode). Postgres rechecks this condition after locking the shard's row.
select shard
  from outbox_shard
 where shard = any ($1::smallint[])
   and streamed is not distinct from $2::boolean
   and (select paused_at is null from outbox_control)
 order by (shard - $3::smallint + 64) % 64
   for update skip locked
 limit $4::bigint
