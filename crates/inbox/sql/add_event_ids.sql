-- Adds the event id alone to consumer $1's newest rows from before the time $2. Newer rows come first, because a
-- restore repeats recent events. Returns the time that it has reached, unless the work is done.
-- The oldest row shows whether an earlier run has finished, so a later start reads only one chunk.
with chunk as (
    select outbox_id, event_id, processed_at from processed_outbox_ids
     where consumer = $1::text and processed_at < coalesce($2::timestamptz, 'infinity')
     order by processed_at desc fetch first 5000 rows with ties),
added as (
    -- accept.sql inserts in the same order, which prevents deadlocks.
    insert into processed_outbox_ids (outbox_id, source, event_id, consumer, processed_at)
    select 0, '', event_id, $1, processed_at from chunk where outbox_id <> 0 order by event_id
        on conflict on constraint processed_outbox_ids_pkey do nothing
    returning event_id),
oldest as (
    select event_id from processed_outbox_ids where consumer = $1 order by processed_at limit 1)
select min(processed_at) as reached from chunk
having exists (table added)
    -- IS TRUE keeps the planner from using the index on the consumer.
    or not exists (select from processed_outbox_ids
                    where (outbox_id, source, event_id) = (0, '', (table oldest)) and (consumer = $1) is true)
