-- Stores the offset $4 at which consumer $1 starts in a partition, and the topic's id. $6 starts a new generation.
insert into inbox_offsets as o (consumer, consumer_group, topic, partition, next_offset, topic_id, generation)
select $1, $1, $2, $3, $4, $5,
       -- An operator deletes the offsets for a move to another cluster. The waiting events must still come first.
       coalesce(max(generation) + interval '1 microsecond', 'epoch')
  from inbox_waiting
 where (consumer, topic, partition) = ($1, $2, $3)
   and not exists (select from inbox_offsets where (consumer, consumer_group, topic, partition) = ($1, $1, $2, $3))
    on conflict on constraint inbox_offsets_pkey do update
   set next_offset = $4, topic_id = coalesce($5, o.topic_id),
       generation = case when $6 then greatest(now(), o.generation + interval '1 microsecond') else o.generation end,
       gap_end = case when $6 then 0 else o.gap_end end
returning generation
