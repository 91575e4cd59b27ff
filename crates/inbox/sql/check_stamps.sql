-- Locks the rows of consumer $1 in group $2 that still have their stamp, and returns them. The parallel arrays are the
-- topics ($3), partitions ($4) and stamps ($5). store_stamps.sql explains the sign.
select o.topic, o.partition
  from unnest($3::text[], $4::integer[], $5::bigint[]) as stamps (topic, partition, stamp)
  join inbox_offsets o
    on (consumer, consumer_group, o.topic, o.partition) = ($1::text, $2::text, stamps.topic, stamps.partition)
 where previous_offset = -stamp
 order by o.topic, o.partition
   for update of o
