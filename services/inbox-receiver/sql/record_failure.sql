-- Stores the attempts of row $2 of consumer $1. The delay $10 is null if the event is parked or held.
-- An operator's retry since revision $3 keeps its schedule.
update inbox_waiting w
   set event_id = coalesce($4, event_id), attempts = greatest(attempts, $5),
       failure = coalesce($6, failure), last_error = case when $6 is null then last_error else inbox_text($7) end,
       -- The time in a healthy backlog does not count as waiting.
       stored_at = case when failure is null and $6 is not null then now() else stored_at end,
       may_commit = may_commit or $8, is_unproved = is_unproved or $9,
       dead_letter_partition = coalesce($15, dead_letter_partition),
       dead_letter_offset = coalesce($16, dead_letter_offset),
       dead_letter_origin = case when $16 is null then dead_letter_origin else $17 end,
       (next_attempt_at, priority, is_parked, failing_ms, holds_key) = (
           select now() + $10 * interval '1 second', coalesce($11, w.priority), $12, $13,
                  w.aggregate_id is not null and ($14 or w.may_commit)
            where w.revision = $3
            union all
           select w.next_attempt_at, w.priority, w.is_parked, w.failing_ms, w.holds_key where w.revision <> $3)
 where id = $2 and (consumer = $1) is true
