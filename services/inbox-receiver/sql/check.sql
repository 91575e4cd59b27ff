-- Returns the standing of events of consumer $1, in the given order.
-- In all these files, src/store/connection.rs replaces the placeholders that start with a colon.
select (:incarnation) as incarnation, case
    -- Looking for holds takes most of the time. The shortcut can pass many dead rows, so small checks do not try it.
    when cardinality($2) > 16
         and (select min(id) from inbox_waiting) is null
         and not exists (select from dead_letter_waits where consumer = $1)
    then array(
        select case when :is_applied then 'applied' else 'open' end
          from unnest($2) with ordinality as event (event_id, n)
         order by n)
    else array(
        select case
            when is_from_kafka and coalesce(
                (select true from inbox_waiting w
                  where (w.record_offset, w.generation, w.partition, w.topic, w.consumer)
                        = (event.record_offset, event.generation, event.partition, event.topic, $1)
                  limit 1),
                (select true from dead_letter_waits d
                  where (d.consumer, d.topic, d.aggregate_id, d.partition, d.record_offset)
                        = ($1, event.topic, event.aggregate_id, event.partition, event.record_offset))) then 'held'
            when :is_applied then 'applied'
            when :is_held then 'held'
            else 'open' end
          from (select *, inbox_text(key) as aggregate_id
                  from unnest($2, $3, $4, $5, $6, $7, $8, $9) with ordinality as given (
                           event_id, topic, partition, generation, partition_count, record_offset, key,
                           is_from_kafka, n)
                offset 0) event
         order by n)
    end as standings
