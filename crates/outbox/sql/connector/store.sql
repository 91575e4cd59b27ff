-- Stores the state $1, and appends the events of the arrays $2 to $7 to the spill, in order.
with spilled as (
    insert into outbox (aggregate_id, topic, event_id, event_type, payload, headers)
    select aggregate_id, topic, event_id, nullif(event_type, ''), payload::jsonb, headers
      from unnest($2::text[], $3::text[], $4::uuid[], $5::text[], $6::text[], $7::jsonb[])
           with ordinality as events (aggregate_id, topic, event_id, event_type, payload, headers, position)
     order by position
    returning id),
-- `migrate` restores a missing shard for polling.
reserved as (
    update outbox_shard set streamed = null where streamed is not null)
update outbox_stream set connector = $1::jsonb
returning (select min(id) from spilled) as first_id, now() as stored_at
