-- Selects the newest $5 rows whose aggregate id is $1, whose id is $2 or whose event id is $3. Only rows with an id of
-- at least $4 are scanned. An older row is found only through an index. Indexes cover the id, the parked rows, and the
-- rows that wait behind a failed row of their aggregate.
with matches as (
    select id, created_at from outbox where id >= $4 and (aggregate_id = $1 or event_id = $3)
     union
    select id, created_at from outbox where id = $2
     union
    select id, created_at from outbox where held and aggregate_id = $1
     union
    select id, created_at from outbox where parked_at is not null and (aggregate_id = $1 or event_id = $3)
     order by id desc
     limit $5)
select id, created_at, event_id, aggregate_id, topic, coalesce(event_type, payload ->> 'type', 'unknown') as event_type,
       left(payload::text, 10000) as payload, left(headers::text, 10000) as headers,
       attempts::integer, last_error, headers ? 'outbox-binary-content-type' as is_binary,
       substring(headers ->> 'traceparent' from '^00-([0-9a-f]{32})-[0-9a-f]{16}-.[13579bdf]$') as trace_id,
       (extract(epoch from coalesce(published_at, created_at)) * 1000)::bigint as unix_ms, published_at is not null as published
  from matches join outbox using (id, created_at)
