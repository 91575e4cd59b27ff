-- The oldest pending rows of some locked shards, in primary key order.
-- $1: the row limit. $2: the shards, one bit each. $3: their watermark, the id above which to search.
-- In a UTF-8 database, this query also returns the content of small rows. A row is small if its payload and headers are
-- uncompressed and total at most 2,000 bytes. load_rows.sql reads the content of all other rows.
select o.id, o.created_at, o.shard, content.*
  from outbox o
  left join lateral (
       select true as loaded, o.aggregate_id, o.topic, o.payload::text as payload, o.event_id,
              coalesce(o.event_type, o.payload ->> 'type', 'unknown') as event_type,
              o.source, nullif(o.headers, '{}')::text as headers
        where pg_column_size(o.payload) + pg_column_size(o.headers) <= 2000
          and pg_column_compression(o.payload) is null and pg_column_compression(o.headers) is null
          and (select getdatabaseencoding() = 'UTF8')
       offset 0) content on true
 where o.id > $3::bigint
   and $2::bigint & (1::bigint << o.shard) <> 0
   and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
 order by o.id, o.created_at
 limit $1::bigint
