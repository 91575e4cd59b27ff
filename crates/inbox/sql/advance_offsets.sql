-- Stores the next Kafka offsets of consumer $1 in group $2. The parallel arrays are the topics ($3), partitions ($4)
-- and next offsets ($5). Returns each partition's old offset, in the order of the arrays.
-- The upsert itself returns the old offset, which avoids a separate read. At the serializable isolation level, such a
-- read would cause serialization failures between the members of a consumer group.
with steps as (
    select * from unnest($3::text[], $4::integer[], $5::bigint[])
                  with ordinality as steps (topic, partition, next, number)),
advanced as (
    insert into inbox_offsets as o (consumer, consumer_group, topic, partition, next_offset)
    select $1::text, $2::text, topic, partition, next from steps
        on conflict on constraint inbox_offsets_pkey
        do update set previous_offset = o.next_offset, next_offset = excluded.next_offset
    returning topic, partition, previous_offset as stored, topic_id, generation)
select stored, topic_id, true as has_row, generation > 'epoch' as has_restarted,
       exists (select from inbox_stop_reason($1)) as must_stop
  from advanced join steps using (topic, partition)
 order by number
