-- Loads the rows with the ids $1 and the created_at values $2, in that order. Stops at about $3 bytes, but returns at
-- least one row.
-- Returns the same columns as fetch_pending.sql. `#> '{}'` decompresses a value, so that pg_column_size returns its
-- uncompressed size.
with wanted as not materialized (
    select key.position, o.*
      from unnest($1::bigint[], $2::timestamptz[]) with ordinality as key (id, created_at, position),
           lateral (select * from outbox where id = key.id and created_at = key.created_at offset 0) o)
select id, created_at, shard, true as loaded, aggregate_id, topic, payload::text as payload, event_id,
       coalesce(event_type, payload ->> 'type', 'unknown') as event_type,
       source, nullif(headers, '{}')::text as headers
  from wanted
 order by position
 limit (select greatest(position - 1, 1)
          from (select position,
                       sum(pg_column_size(payload #> '{}') + pg_column_size(headers #> '{}'))
                           over (order by position rows unbounded preceding) as bytes
                  from wanted) running
         where bytes > $3::bigint
         limit 1)
