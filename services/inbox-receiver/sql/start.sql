-- Stores the offset $4 at which consumer $1 starts in a partition, and the topic's id $5 and partition count $7.
-- $6 starts a new generation. A key can move between partitions, so a partition also joins its topic's newest one.
with known as (select * from inbox_offsets where (consumer, consumer_group, topic) = ($1, $1, $2)),
started as (
    insert into inbox_offsets as o (
        consumer, consumer_group, topic, partition, next_offset, topic_id, first_partition_count, generation)
    values ($1, $1, $2, $3, $4, $5, $7, greatest(
               'epoch',
               (select max(case when partition = $3 and $6 then greatest(now(), generation + interval '1 microsecond')
                                when topic_id <> $5 then generation + interval '1 microsecond'
                                else generation end)
                  from known),
               -- If an operator has deleted the offsets, the waiting events must still come first.
               (select max(generation) + interval '1 microsecond' from inbox_waiting
                 where (consumer, topic) = ($1, $2) and partition not in (select partition from known)
                   and not exists (select from known where partition = $3))))
        on conflict on constraint inbox_offsets_pkey do update
       set next_offset = $4, topic_id = coalesce($5, o.topic_id),
           first_partition_count = coalesce(o.first_partition_count, $7),
           generation = greatest(o.generation, excluded.generation),
           gap_end = case when $6 then 0 else o.gap_end end
    returning generation),
-- The partition's offsets continue, so a record that is read again must find its row and keep its place.
joined as (
    update inbox_waiting w set generation = started.generation
      from started, known
     where not $6 and known.partition = $3 and known.generation < started.generation
       and (w.consumer, w.topic, w.partition, w.generation) = ($1, $2, $3, known.generation))
select generation from started
