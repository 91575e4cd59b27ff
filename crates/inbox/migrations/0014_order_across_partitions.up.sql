-- The partition count in the record's outbox-after header, or 0. It orders a key's events across partitions.
alter table inbox_waiting add column if not exists partition_count integer not null default 0;
-- With equal counts, the lower partition is first. A key that moves without the header mostly moves up.
create index inbox_waiting_order
    on inbox_waiting (aggregate_id, topic, consumer, generation, partition_count, partition, record_offset)
    where holds_key;

-- The topic's partition count when a receiver first read this partition. Any higher partition was added later.
alter table inbox_offsets add column if not exists first_partition_count integer;
