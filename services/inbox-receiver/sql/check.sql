-- Returns the standing of events of consumer $1, in the given order.
-- In all these files, src/store/connection.rs replaces the placeholders that start with a colon.
select (:incarnation) as incarnation, (:is_applied) as is_applied,
       (:is_held) as is_held,
       coalesce((select true from inbox_waiting w
                  where (w.record_offset, w.generation, w.partition, w.topic, w.consumer)
                        = (event.record_offset, event.generation, event.partition, event.topic, $1)
                  limit 1),
                (select true from dead_letter_waits d
                  where (d.consumer, d.topic, d.aggregate_id, d.partition, d.record_offset)
                        = ($1, event.topic, event.aggregate_id, event.partition, event.record_offset)),
                false) as is_stored
  from (select *, inbox_text(key) as aggregate_id
          from unnest($2, $3, $4, $5, $6, $7) with ordinality
                   as given (event_id, topic, partition, generation, record_offset, key, n)
        offset 0) event
 order by n
