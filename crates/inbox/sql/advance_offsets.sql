-- Stores the next Kafka offsets of consumer $1 in group $2. The parallel arrays are the topics ($3), partitions ($4),
-- expected offsets ($5) and next offsets ($6). Returns the partitions whose stored offset was lower than expected.
-- The upsert itself returns the old offset, which avoids a separate read. At the serializable isolation level, such a
-- read would cause serialization failures between the members of a consumer group.
with steps as (
    select * from unnest($3::text[], $4::integer[], $5::bigint[], $6::bigint[]) as steps (topic, partition, expected, next)),
advanced as (
    insert into inbox_offsets as o (consumer, consumer_group, topic, partition, next_offset)
    select $1::text, $2::text, topic, partition, next from steps
        on conflict on constraint inbox_offsets_pkey
        do update set previous_offset = o.next_offset, next_offset = excluded.next_offset
    returning topic, partition, previous_offset as stored)
select topic, partition, stored from advanced join steps using (topic, partition) where stored < expected
