-- Returns the same rows as advance_offsets.sql for the same parameters, but stores nothing.
select coalesce(next_offset, 0) as stored, (columns ->> 'topic_id')::uuid as topic_id,
       (columns ? 'topic_id') is true as can_store_topic_id,
       ((columns ->> 'generation')::timestamptz > 'epoch') is true as has_restarted
  from unnest($3::text[], $4::integer[], $5::bigint[]) with ordinality as steps (topic, partition, next, number)
  left join inbox_offsets o
         on (consumer, consumer_group, o.topic, o.partition) = ($1::text, $2::text, steps.topic, steps.partition)
 cross join to_jsonb(o) as columns
 order by number
