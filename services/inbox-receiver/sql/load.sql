-- Returns due events of consumer $1 with priority $2, and successors of those that have not failed. It leaves out the
-- rows $3, and stops at $4 rows or $5 bytes. $6 to $8 are the assigned partitions and their topics' sizes.
-- It takes the longest overdue events, or with $9 the newest first retries.
with due as not materialized (
    select *, -- A recreated topic can have fewer partitions. The owner of partition 0 serves the others.
           (select n from unnest($6, $7, $8) with ordinality as assigned (topic, partition, size, n)
             where assigned.topic = w.topic
               and assigned.partition = case when w.partition < size then w.partition else 0 end
             limit 1) as owner
      from inbox_waiting w
     where (consumer, priority) = ($1, $2) and next_attempt_at <= now() and id not in (select unnest($3))),
firsts as (
    select id, topic, partition, aggregate_id, generation, partition_count, record_offset, bytes, failure, owner,
           row_number() over (order by case when $9 then now() - next_attempt_at end, next_attempt_at) as turn
      from ((select * from due where not $9 and owner is not null order by next_attempt_at limit $4)
             union all
            -- The time limit keeps the scan short when many later retries are due.
            (select * from due
              where $9 and owner is not null and attempts <= 1 and next_attempt_at > now() - interval '10 seconds'
              order by next_attempt_at desc limit $4)) chosen),
runs as (
    select first.id as run, owner, member.id, rank,
           sum(member.bytes) over (order by rank, turn) - member.bytes as bytes_before
      from firsts first, lateral (
               select first.id, first.bytes, 0 as rank
                union all
               (select id, bytes, row_number() over (order by generation, record_offset) from inbox_waiting w
                 where (w.aggregate_id, w.partition, w.topic, w.consumer)
                       = (first.aggregate_id, first.partition, first.topic, $1)
                   -- The key's events in another partition can come before those of a higher count.
                   and w.partition_count = first.partition_count
                   and w.holds_key and (w.generation, w.record_offset) > (first.generation, first.record_offset)
                   and first.failure is null and w.failure is null and w.next_attempt_at is null
                   and w.id not in (select unnest($3))
                 order by generation, record_offset
                 -- Each check reads the run's applied events again, so a longer run would be slower.
                 limit least(64, $4 / (select greatest(count(*), 1) from firsts)) - 1)) member)
select run, owner, w.*
  from runs, lateral (select * from inbox_waiting where id = runs.id limit 1) w
 where bytes_before < $5
 order by run, rank
