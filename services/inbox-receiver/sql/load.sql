-- Returns due events of consumer $1 with priority $2, and successors of those that have not failed. It leaves out the
-- rows $3, and stops at $4 rows or $5 bytes. The last arrays are the assigned partitions and their topics' sizes.
with due as (
    select *, -- A recreated topic can have fewer partitions. The owner of partition 0 serves the others.
           (select n from unnest($6, $7, $8) with ordinality as assigned (topic, partition, size, n)
             where assigned.topic = w.topic
               and assigned.partition = case when w.partition < size then w.partition else 0 end
             limit 1) as owner
      from inbox_waiting w
     where (consumer, priority) = ($1, $2) and next_attempt_at <= now() and id not in (select unnest($3))),
firsts as (
    select id, topic, partition, aggregate_id, generation, record_offset, bytes, failure, next_attempt_at, owner
      from due where owner is not null order by next_attempt_at limit $4),
runs as (
    select first.id as run, owner, member.id, rank,
           sum(member.bytes) over (order by rank, next_attempt_at, first.id) - member.bytes as bytes_before
      from firsts first, lateral (
               select first.id, first.bytes, 0 as rank
                union all
               (select id, bytes, row_number() over (order by generation, record_offset) from inbox_waiting w
                 where (w.aggregate_id, w.partition, w.topic, w.consumer)
                       = (first.aggregate_id, first.partition, first.topic, $1)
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
