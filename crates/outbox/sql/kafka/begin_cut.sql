-- Pauses the outbox for the run $1 of `repartition`, which gives the topic $2 the partition count $3. $4 and $5 are the
-- operator's name and reason.
-- An existing pause stays as it is. If it is not that of an earlier run, the outbox also stays paused afterwards.
update outbox_control
   set paused_at = coalesce(paused_at, now()),
       paused_by = coalesce(paused_by, $4),
       paused_why = case when paused_at is null then $5 else paused_why end,
       repartition = jsonb_build_object(
           'run', $1, 'topic', $2, 'partitions', $3,
           'paused_at', extract(epoch from coalesce(paused_at, now())),
           'resumes', paused_at is null or (:stamp) is null and repartition -> 'resumes' = 'true')
returning repartition -> 'resumes' = 'true' as resumes
