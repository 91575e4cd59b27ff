-- Records the action $3, retry or skip, on the rows $2 of consumer $1, and resolves their dead letters.
-- $4 is the operator, and $5 is the reason.
with event as (
    select id, topic, partition, record_offset, aggregate_id, event_id,
           dead_letter_partition, dead_letter_offset, dead_letter_origin
      from inbox_waiting where id = any ($2) and (consumer = $1) is true),
resolved as (
    insert into dead_letter_decisions (at, action, topic, partition, record_offset, origin, by_whom, why)
    select now(), case $3 when 'skip' then 'discard' else 'redrive' end, format('%s.%s.dlq', topic, $1),
           dead_letter_partition, dead_letter_offset, format('%s/%s/%s', topic, partition, dead_letter_origin), $4, $5
      from event where dead_letter_offset is not null),
cleared as (
    update inbox_waiting set dead_letter_partition = null, dead_letter_offset = null, dead_letter_origin = null
     where id = any (array(select id from event where dead_letter_offset is not null)))
insert into inbox_decisions (consumer, action, subject, event_id, by_whom, why)
select $1, $3, concat_ws(', ', format('%s/%s/%s', topic, partition, record_offset), aggregate_id), event_id, $4, $5
  from event order by id
