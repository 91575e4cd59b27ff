-- Returns the same rows as advance_offsets.sql for the same parameters, but stores nothing.
select steps.topic, steps.partition, coalesce(next_offset, 0) as stored
  from unnest($3::text[], $4::integer[], $5::bigint[], $6::bigint[]) as steps (topic, partition, expected, next)
  left join inbox_offsets o
         on (consumer, consumer_group, o.topic, o.partition) = ($1::text, $2::text, steps.topic, steps.partition)
 where coalesce(next_offset, 0) < expected
