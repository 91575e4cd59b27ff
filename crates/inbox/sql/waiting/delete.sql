-- Deletes the rows $2 of consumer $1 and their holds. Returns their keys.
with deleted as (
    delete from inbox_waiting where id = any ($2) and (consumer = $1) is true
    returning consumer, topic, aggregate_id, partition, record_offset),
released as (
    delete from dead_letter_waits where (consumer, topic, aggregate_id, partition, record_offset) in (table deleted))
select distinct topic, aggregate_id from deleted where aggregate_id is not null
