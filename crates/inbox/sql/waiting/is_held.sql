-- Whether an unsettled predecessor holds back `event`, a row of the surrounding query about consumer $1.
-- The subqueries have a LIMIT, because the planner could turn EXISTS into a hash of the whole table.
coalesce(
    -- As a condition, the comparison of two columns would not end the index scan.
    (select nullif((w.generation, w.partition_count, w.partition, w.record_offset)
                   < (event.generation, event.partition_count, event.partition, event.record_offset)
                   -- A later record of the same partition can lack the header (insert.sql).
                   or (w.generation, w.partition) = (event.generation, event.partition)
                      and w.record_offset < event.record_offset, false)
       from inbox_waiting w
      where (w.aggregate_id, w.topic, w.consumer) = (event.aggregate_id, event.topic, $1)
        and w.holds_key
        and (select true from processed_outbox_ids p
              where (p.outbox_id, p.source, p.event_id) = (0, '', w.event_id) and (p.consumer = $1) is true) is null
      order by w.generation, w.partition_count, w.partition, w.record_offset limit 1),
    -- A dead letter of version 1.2.0 has a hold, but no waiting event. Only its time shows its generation.
    (select true
       from (select d.partition, d.record_offset from dead_letter_waits d
              where (d.consumer, d.topic, d.aggregate_id, d.partition)
                    = ($1, event.topic, event.aggregate_id, event.partition)
                and d.record_offset < event.record_offset
              union all
             select d.partition, d.record_offset from dead_letter_waits d
              where (d.consumer, d.topic, d.aggregate_id, d.partition)
                    = ($1, event.topic, event.aggregate_id, event.partition)
                and event.generation > 'epoch' and d.since < event.generation
              union all
             -- Such a hold precedes the key's waiting events, so it is enough to read each partition's first hold.
             (with recursive first (partition, record_offset, partition_count) as (
                  select -1, 0::bigint, null::integer where event.partition_count > 0
                   union all
                  select next.* from first, lateral (
                      select d.partition, d.record_offset, d.partition_count from dead_letter_waits d
                       where (d.consumer, d.topic, d.aggregate_id) = ($1, event.topic, event.aggregate_id)
                         and d.partition > first.partition
                       order by d.partition, d.record_offset limit 1) next)
              select partition, record_offset from first
               where partition <> event.partition and partition_count < event.partition_count)) hold
      where (select true from inbox_waiting w
              where (w.record_offset, w.partition, w.topic, w.consumer, w.aggregate_id)
                    = (hold.record_offset, hold.partition, event.topic, $1, event.aggregate_id)
              limit 1) is null
      limit 1),
    false)
