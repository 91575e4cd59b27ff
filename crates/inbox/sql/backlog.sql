-- Returns each partition's backlog for consumer $1, and the longest time for which one of its keys has been stuck.
-- A key's queued events are a backlog while the first of them is due, because only the handler's speed holds them.
with parts as (
    select topic, partition, aggregate_id,
           count(*) filter (where failure is null) as queued,
           sum(bytes) filter (where failure is null) as queued_bytes,
           min(next_attempt_at) filter (where failure is null) as due_at,
           min(stored_at) filter (where failure is not null) as failed_at,
           min(stored_at) as stored_at
      from inbox_waiting
     where consumer = $1
     group by topic, partition, aggregate_id),
-- The first event of a key that has moved can be in another partition.
keys as (
    select topic, partition, queued, queued_bytes, stored_at,
           min(due_at) over key as due_at, min(failed_at) over key as failed_at
      from parts
    window key as (partition by topic, aggregate_id, case when aggregate_id is null then partition end))
select topic, partition,
       coalesce(sum(queued) filter (where due_at is not null), 0)::bigint as events,
       coalesce(sum(queued_bytes) filter (where due_at is not null), 0)::bigint as bytes,
       (date_part('epoch', now() - min(coalesce(least(failed_at, due_at), stored_at))) * 1000)::bigint as oldest_age_ms
  from keys
 group by topic, partition
 order by topic, partition
