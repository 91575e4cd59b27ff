-- Advances the offsets of consumer $1, and checks everything that they rely on. The ids $7 must be applied or waiting,
-- and the ids $8 must be applied. The caller rolls back unless the inbox is intact.
with steps as (
    select * from unnest($2, $3, $4, $5, $6) as step (topic, partition, generation, expected, next)),
advanced as (
    update inbox_offsets o set previous_offset = next_offset, next_offset = next
      from steps
     where (consumer, consumer_group, o.topic, o.partition, o.generation)
           = ($1, $1, steps.topic, steps.partition, steps.generation)
       and next_offset >= expected and next_offset < next)
select (:incarnation) as incarnation,
       (select count(*) = cardinality($2) from steps join inbox_offsets using (topic, partition, generation)
         where (consumer, consumer_group) = ($1, $1) and next_offset >= expected)
       and not exists (select from unnest($7) as event (event_id)
                        where case when :is_applied then false
                                   else (select true from inbox_waiting w
                                          where w.event_id = event.event_id and (w.consumer = $1) is true
                                          limit 1) is null end)
       and not exists (select from unnest($8) as event (event_id) where not (:is_applied)) as is_intact,
       exists (select from inbox_consumers where consumer = $1 and is_paused) as is_paused,
       exists (select from inbox_stop_reason($1)) as must_stop,
       array(select wanted from generate_series(0, 3) wanted
              where (select min(next_attempt_at) from inbox_waiting where (consumer, priority) = ($1, wanted)) <= now())
           as due_priorities
