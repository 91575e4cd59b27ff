-- Gives each of the rows $2 of consumer $1 a row in dead_letter_waits exactly if it holds its key, because a 1.2.0
-- receiver reads only that table. Returns the keys.
with changed as (
    select consumer, topic, aggregate_id, partition, record_offset, partition_count, holds_key from inbox_waiting
     where id = any ($2) and (consumer = $1) is true and aggregate_id is not null
       for update),
held as (
    insert into dead_letter_waits (consumer, topic, aggregate_id, partition, record_offset, partition_count)
    select consumer, topic, aggregate_id, partition, record_offset, partition_count from changed where holds_key
        on conflict do nothing),
released as (
    delete from dead_letter_waits
     where (consumer, topic, aggregate_id, partition, record_offset)
           in (select consumer, topic, aggregate_id, partition, record_offset from changed where not holds_key))
select distinct topic, aggregate_id from changed
