-- Selects the newest $5 rows whose aggregate id is $1, whose id is $2 or whose event id is $3. Only rows with an id of
-- at least $4 are scanned. An older row is found only through an index. Indexes cover the id, the parked rows, and the
-- rows that wait behind a failed row of their aggregate. The text of an unreadable row is escaped or left out, because
-- it may not be valid UTF-8.
-- An aggregate id that is in outbox_blocked is readable. The row $2 is selected however many newer rows match.
with all_matches as (
    select id, created_at from outbox where id >= $4 and (aggregate_id = $1 or event_id = $3)
     union
    select id, created_at from outbox where id = $2
     union
    select id, created_at from outbox where held and aggregate_id = $1
     union
    select id, created_at from outbox where parked_at is not null and (aggregate_id = $1 or event_id = $3)),
matches as (
    select id, created_at from all_matches order by id = $2 desc, id desc limit $5)
select id, created_at, event_id, attempts::integer, last_error, published_at is not null as published,
       case when unreadable and not exists (select from outbox_blocked b where b.aggregate_id = outbox.aggregate_id)
            then encode(convert_to(aggregate_id, 'SQL_ASCII'), 'escape') else aggregate_id end as aggregate_id,
       case when unreadable then encode(convert_to(topic, 'SQL_ASCII'), 'escape') else topic end as topic,
       case when unreadable then 'unknown' else coalesce(event_type, payload ->> 'type', 'unknown') end as event_type,
       case when unreadable then '' else left(payload::text, 10000) end as payload,
       case when unreadable then null else {value_digest} end as digest,
       left(readable_headers #>> '{outbox-cause,consumer}', 500) as cause_consumer,
       left(readable_headers #>> '{outbox-cause,id}', 500) as cause_id,
       left(readable_headers::text, 10000) as headers, readable_headers ? 'outbox-binary-content-type' as is_binary,
       substring(readable_headers ->> 'traceparent' from '^00-([0-9a-f]{32})-[0-9a-f]{16}-.[13579bdf]$') as trace_id,
       (extract(epoch from coalesce(published_at, created_at)) * 1000)::bigint as unix_ms
  from matches join outbox using (id, created_at),
       lateral (select published_at is null
                       and starts_with(last_error, 'the row cannot be read') as unreadable) failure,
       lateral (select case when unreadable then '{}' else headers end as readable_headers) derived
