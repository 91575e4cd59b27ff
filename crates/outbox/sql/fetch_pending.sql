-- The oldest pending rows of some locked shards, in primary key order.
-- $1: the row limit. $2: the shards, one bit each. $3: their watermark.
select o.id, o.created_at, o.aggregate_id, o.topic, o.payload::text as payload, o.event_id,
       coalesce(o.event_type, o.payload ->> 'type', 'unknown') as event_type,
       o.source, nullif(o.headers, '{}')::text as headers, o.shard
  from outbox o
 where o.id > $3::bigint
   and $2::bigint & (1::bigint << o.shard) <> 0
   and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
 order by o.id, o.created_at
 limit $1::bigint
