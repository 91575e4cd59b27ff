-- Returns the first $7 holds of consumer $1's aggregates $3 in topic $4 that group $2 has read. A member of the group
-- has just read partition $5 up to offset $6. Another partition counts only for a key that has moved to it.
select w.partition_count, w.partition, w.record_offset, array_position($3::text[], w.aggregate_id) - 1 as index
  from dead_letter_waits w
  left join inbox_offsets o
         on (o.consumer, o.consumer_group, o.topic, o.partition) = ($1, $2, $4, w.partition) and w.partition <> $5
 where w.consumer = $1 and w.aggregate_id = any ($3::text[]) and w.topic = $4 and w.record_offset >= 0
   and case when w.partition = $5 then w.record_offset <= $6
            else w.partition_count > 0 and w.record_offset < o.next_offset end
 order by w.partition_count, w.partition, w.record_offset
 limit $7
