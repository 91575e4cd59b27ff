-- Lists the first $2 failed events of consumer $1. $3 and $4 name the headers that can hold an event's type.
select id, topic, is_parked, failure, attempts, stored_at, dead_letter_partition, dead_letter_offset,
       event_id is not null as has_id,
       coalesce(aggregate_id, '') as aggregate_id,
       coalesce(last_error, '') as last_error,
       coalesce(substring(value for 1000), '') as value_start,
       coalesce(length(value), 0) as value_bytes,
       coalesce(header_values[array_position(header_names, $3)], header_values[array_position(header_names, $4)], '')
           as event_type,
       (select count(*) from inbox_waiting w
         where (w.aggregate_id, w.topic, w.consumer) = (e.aggregate_id, e.topic, $1)
           and e.holds_key and w.holds_key
           and (w.generation, w.partition_count, w.partition, w.record_offset)
               > (e.generation, e.partition_count, e.partition, e.record_offset)) as blocks
  from (select * from inbox_waiting where consumer = $1 and failure is not null order by id limit $2) e
 order by id
