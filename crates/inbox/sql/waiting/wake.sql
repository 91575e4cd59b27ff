-- Makes the failed events among the rows $2 of consumer $1 due, with a new allowance of retries.
update inbox_waiting
   set is_parked = false, next_attempt_at = now(), priority = 0, revision = revision + 1, failing_ms = 0,
       holds_key = aggregate_id is not null
 where id = any ($2) and (consumer = $1) is true and failure is not null
