-- Summarises the registration, the gaps and the waiting events of consumer $1.
select exists (select from inbox_consumers where consumer = $1) as is_registered,
       exists (select from inbox_consumers where consumer = $1 and is_paused) as is_paused,
       array(select unnest(topics) from inbox_consumers where consumer = $1
              union select topic from inbox_offsets where consumer = $1 order by 1) as topics,
       array(select format('%s/%s: %s', topic, partition, gap) from inbox_offsets
              where consumer = $1 and gap is not null order by topic, partition) as gaps,
       -- A running member renews its stamp every five seconds (store_stamps.sql). The rest allows for clock skew.
       array(select format('%s/%s/%s', topic, partition, next_offset) from inbox_offsets
              where consumer = $1 and abs(date_part('epoch', now()) + previous_offset / 1e6) < 30
              order by topic, partition) as held_offsets,
       (select min(pruning_problem) from inbox_offsets where consumer = $1) as pruning_problem,
       (select problem from inbox_consumers
         where consumer = $1 and problem_at > now() - interval '1 minute') as receiver_problem,
       (select count(distinct aggregate_id) from dead_letter_waits d
         where consumer = $1
           and not exists (select from inbox_waiting w
                            where (w.record_offset, w.partition, w.topic, w.consumer)
                                  = (d.record_offset, d.partition, d.topic, $1))) as keys_behind_dead_letters,
       count(*) filter (where is_parked) as parked,
       count(*) filter (where not is_parked and failure is not null) as retrying,
       count(*) filter (where failure is null) as queued,
       count(*) filter (where failure = 'unavailable') as unavailable,
       count(*) filter (where failure = 'no_proof' and is_parked) as without_proof,
       count(*) filter (where failure = 'dead_letter') as without_dead_letter,
       count(dead_letter_offset) as with_dead_letter,
       coalesce(sum(bytes), 0) as bytes
  from inbox_waiting
 where consumer = $1
