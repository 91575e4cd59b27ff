-- Returns the same rows as advance_offsets.sql for the same parameters, but stores nothing.
select coalesce(next_offset, 0) as stored, topic_id, next_offset is not null as has_row,
       (generation > 'epoch') is true as has_restarted, exists (select from inbox_stop_reason($1::text)) as must_stop
  from unnest($3::text[], $4::integer[], $5::bigint[]) with ordinality as steps (topic, partition, next, number)
  left join inbox_offsets o
         on (consumer, consumer_group, o.topic, o.partition) = ($1::text, $2::text, steps.topic, steps.partition)
 order by number
