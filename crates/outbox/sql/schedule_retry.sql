-- Schedules a retry in $4 milliseconds for the row with id $1 and created_at $2, which was rejected for the reason $3.
-- Blocks the later rows of its aggregate.
with head as (
    update outbox
       set held = true, attempts = least(attempts + 1, 32767)::smallint, last_error = $3
     where id = $1 and created_at = $2
       and published_at is null and parked_at is null and discarded_at is null
    returning id, created_at, aggregate_id, topic)
insert into outbox_blocked (aggregate_id, outbox_id, created_at, topic, reason, retry_at)
select aggregate_id, id, created_at, topic, $3, clock_timestamp() + $4::bigint * interval '1 millisecond' from head
    on conflict (aggregate_id) do update
   set outbox_id = excluded.outbox_id, created_at = excluded.created_at, topic = excluded.topic,
       since = case when outbox_blocked.reason = excluded.reason then outbox_blocked.since else excluded.since end,
       reason = excluded.reason, attempts = outbox_blocked.attempts + 1, retry_at = excluded.retry_at
