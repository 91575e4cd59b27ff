-- Selects the published rows that have one of the event ids $1, and an id of at least $2. The limit matters only if a
-- writer gives one id to many events.
select id, event_id, created_at, {value_digest} as digest
  from outbox
 where id >= $2 and event_id = any ($1) and published_at is not null
 order by id
 limit 1000
