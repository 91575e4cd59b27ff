-- Stores a record as a waiting event of consumer $1, unless it is stored already. Returns its row in both cases.
with known as (
    select origin_offset from inbox_waiting
     where (record_offset, generation, partition, topic, consumer, digest) = ($5, $4, $3, $2, $1, $7)),
-- A record without the header outbox-after, as from a 1.6.0 publisher, must not overtake those of its own partition.
previous as (
    select partition_count from inbox_waiting
     where (aggregate_id, partition, topic, consumer, generation) = (inbox_text($8), $3, $2, $1, $4)
       and holds_key and record_offset < $5
     order by record_offset desc limit 1)
insert into inbox_waiting as w (
    consumer, topic, partition, generation, record_offset, origin_offset, digest, aggregate_id, event_id,
    key, value, header_names, header_values, bytes, holds_key, next_attempt_at, partition_count)
values ($1, $2, $3, $4, $5, $6, $7, inbox_text($8), $9,
        $10, $11, $12, $13, $14, $8 is not null, case when $8 is null then now() end, greatest($15, (table previous)))
    on conflict on constraint inbox_waiting_pkey do update
   -- A copy has the header redriven-from, which must match origin_offset.
   set origin_offset = greatest(w.origin_offset, $6),
       header_names = case when $6 > w.origin_offset then $12 else w.header_names end,
       header_values = case when $6 > w.origin_offset then $13 else w.header_values end,
       event_id = coalesce($9, w.event_id)
returning id, exists (select from known where origin_offset < $6) as is_new_copy
