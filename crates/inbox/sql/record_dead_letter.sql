-- Lets a dead letter of consumer $1 hold the aggregate $3, which is in UTF-8. Its record was first published in topic
-- $2 and partition $4 at offset $5, and $6 is its outbox id, if it has one. $9 is its partition count.
-- A record that was redriven from offset $7 of a deleted topic keeps its old hold instead. ../src/holds.rs explains the
-- negative offsets and $8.
insert into dead_letter_waits (consumer, topic, aggregate_id, partition, record_offset, outbox_id, partition_count)
select $1::text, $2::text, inbox_text($3::bytea), $4::integer, $5::bigint, nullif($6::bigint, 0), $9::integer
 where not exists (select from dead_letter_waits
                    where (consumer, topic, aggregate_id, partition) = ($1, $2, inbox_text($3), $4)
                      and record_offset < 0 and (record_offset % $8::bigint + $8) % $8 = $7::bigint
                      and (outbox_id = nullif($6, 0)) is not false)
    on conflict do nothing
