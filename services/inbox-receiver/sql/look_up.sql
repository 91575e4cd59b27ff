-- Returns the state of events of consumer $1, in the given order. The arrays are the event ids ($2), the topics ($3),
-- the keys ($4) and the partitions ($5). src/ledger.rs replaces the placeholder that starts with a colon.
select (:incarnation) as incarnation,
       (select true from processed_outbox_ids
         -- IS TRUE keeps the planner from using the index on the consumer, which it might do on an empty table.
         where (outbox_id, source, event_id) = (0, '', event.id) and (consumer = $1) is true) is not null as is_applied,
       (select min(record_offset) from dead_letter_waits
         where (consumer, topic, aggregate_id, partition) = ($1, event.topic, event.key, event.partition))
           as first_dead_letter
  from unnest($2::uuid[], $3::text[], $4::text[], $5::integer[]) with ordinality as event (id, topic, key, partition, n)
 order by n
