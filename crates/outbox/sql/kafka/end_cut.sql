-- Ends the pause of the run $1 of `repartition`, and adds $2 to the revision. Changes nothing if that pause has ended.
update outbox_control
   set paused_at = case when repartition -> 'resumes' = 'false' then paused_at end,
       paused_by = case when repartition -> 'resumes' = 'false' then paused_by end,
       paused_why = case when repartition -> 'resumes' = 'false' then paused_why end,
       repartition = null,
       kafka_revision = kafka_revision + $2
 where (:stamp) is null and repartition ->> 'run' = $1::text
