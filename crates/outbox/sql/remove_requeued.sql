-- Deletes the outbox_recalled entries with the ids $2 and the created_at values $3 from the locked shards $1. If $2 is
-- null, deletes all entries of those shards.
-- Since it was requeued, a row may have been flagged as `held`, to wait behind a rejected row. Deleting its entry is
-- safe, because the row is requeued again when its aggregate is unblocked.
delete from outbox_recalled
 where shard = any ($1::smallint[])
   and ($2::bigint[] is null or (id, created_at) in (select * from unnest($2::bigint[], $3::timestamptz[])))
