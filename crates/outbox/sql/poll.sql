-- Finds the shards that have pending rows or a retry that is due. Locks no rows and writes nothing.
-- $1: the lowest watermark of all shards. The search for pending rows starts above this id.
-- $2: only shards whose `streamed` column has this value are returned (see lock_shards.sql).
with sample as materialized (
    select o.id, o.shard
      from outbox o
     where o.id > greatest($1::bigint, (select low from outbox_bound))
       and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
     order by o.id, o.created_at
     limit 100),
found as materialized (
    select min(id) as oldest_id, count(*) = 100 as many, array_agg(shard) as shards from sample),
retried as materialized (
    select array(select shard from outbox_blocked where retry_at <= statement_timestamp() order by retry_at limit 500)
           || case when exists (select from outbox_recalled)
                   then array(select s.shard
                                from outbox_shard s, lateral (select from outbox_recalled r where r.shard = s.shard limit 1) any_row)
                   else '{}'
              end as shards)
select found.oldest_id,
       (select shard from sample where id = found.oldest_id limit 1) as oldest_shard,
       found.many,
       -- If the sample reached its limit of 100 rows, return every shard, because any of them may have further rows.
       array(select s.shard
               from outbox_shard s
              where (found.many or s.shard = any (found.shards) or s.shard = any (retried.shards))
                and s.streamed is not distinct from $2::boolean
                and (select paused_at is null from outbox_control)
              order by s.shard) as shards
  from found, retried
