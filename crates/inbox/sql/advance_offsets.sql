-- Stores the next offsets $6 of the topics $3 and partitions $4, for the consumer $1 in the group $2. Returns the
-- partitions whose stored offset was below the expected one in $5.
-- The old offset comes from the upsert itself. A separate read would make serializable group members fail each other.
with steps as (
    select * from unnest($3::text[], $4::integer[], $5::bigint[], $6::bigint[]) as steps (topic, partition, expected, next)),
advanced as (
    insert into inbox_offsets as o (consumer, consumer_group, topic, partition, next_offset)
    select $1::text, $2::text, topic, partition, next from steps
        on conflict on constraint inbox_offsets_pkey
        do update set previous_offset = o.next_offset, next_offset = excluded.next_offset
    returning topic, partition, previous_offset as stored)
select topic, partition, stored from advanced join steps using (topic, partition) where stored < expected
