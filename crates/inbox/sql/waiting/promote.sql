-- Makes the first waiting event of each given key of consumer $1 due, unless it is parked, scheduled or held.
update inbox_waiting event set next_attempt_at = now()
 where id = any (array(
           select (select id from inbox_waiting w
                    where (w.aggregate_id, w.topic, w.consumer) = (key.name, key.topic, $1) and w.holds_key
                    order by w.generation, w.partition_count, w.partition, w.record_offset limit 1)
             from unnest($2, $3) as key (topic, name)))
   and next_attempt_at is null and not is_parked and not (:is_held)
