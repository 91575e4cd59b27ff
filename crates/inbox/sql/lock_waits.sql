-- Locks and returns consumer $1's `dead_letter_waits` rows for the given aggregates. The fixed lock order prevents
-- deadlocks between batches.
select w.topic, w.aggregate_id, w.partition, w.record_offset, w.partition_count, w.outbox_id
  from dead_letter_waits w
 where w.consumer = $1
   and (w.topic, w.aggregate_id) in (select * from unnest($2::text[], $3::text[]))
 order by w.topic, w.aggregate_id, w.partition, w.record_offset
   for update
