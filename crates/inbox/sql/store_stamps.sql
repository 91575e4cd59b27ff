-- Stores the stamps of held offsets, with the parameters of check_stamps.sql.
-- No statement reads previous_offset before it has set it, so the column can hold a stamp without a migration. A stamp
-- is negated, which distinguishes it from the offset that advance_offsets.sql leaves there.
insert into inbox_offsets (consumer, consumer_group, topic, partition, next_offset, previous_offset)
select $1::text, $2::text, topic, partition, 0, -stamp
  from unnest($3::text[], $4::integer[], $5::bigint[]) as stamps (topic, partition, stamp)
    on conflict on constraint inbox_offsets_pkey do update set previous_offset = excluded.previous_offset
