-- How far each consumer group has applied each Kafka partition. A row changes in the transaction that applies the
-- records. After a restore it is therefore behind the group's committed offset, and the consumer reads from here again.
create table inbox_offsets (
    consumer        text    not null,
    consumer_group  text    not null,
    topic           text    not null,
    partition       integer not null,
    next_offset     bigint  not null,
    -- The value of next_offset before the last update. It lets one statement both check and advance the offset.
    previous_offset bigint  not null default 0,
    constraint inbox_offsets_pkey primary key (consumer, consumer_group, topic, partition)
);
