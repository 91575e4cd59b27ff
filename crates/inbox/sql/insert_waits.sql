-- Records that the given dead letters of consumer $1 block their aggregates. An outbox id of 0 means that the record's
-- outbox id is unknown. A hold that version 1.6.0 has written lacks its partition count.
insert into dead_letter_waits as held
       (consumer, topic, aggregate_id, partition, record_offset, outbox_id, partition_count)
select distinct on (w.topic, w.aggregate_id, w.partition, w.record_offset)
       $1, w.topic, w.aggregate_id, w.partition, w.record_offset, nullif(w.outbox_id, 0), w.partition_count
  from unnest($2::text[], $3::text[], $4::integer[], $5::bigint[], $6::bigint[], $7::integer[])
       as w(topic, aggregate_id, partition, record_offset, outbox_id, partition_count)
 order by w.topic, w.aggregate_id, w.partition, w.record_offset
    on conflict on constraint dead_letter_waits_pkey
    do update set partition_count = excluded.partition_count where held.partition_count < excluded.partition_count
