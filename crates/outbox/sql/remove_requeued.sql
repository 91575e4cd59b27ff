-- Removes the rows ($2, $3) of the locked shards $1 from the requeue table, or all their entries if $2 is null.
-- A row that is held meanwhile is requeued again when its aggregate is unblocked.
delete from outbox_recalled
 where shard = any ($1::smallint[])
   and ($2::bigint[] is null or (id, created_at) in (select * from unnest($2::bigint[], $3::timestamptz[])))
