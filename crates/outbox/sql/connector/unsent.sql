-- Describes the unsent rows of the spill. $1: an id above which all pending rows are, apart from the requeued ones.
-- $2: the aggregates of the next batch. $3: the aggregate of the events whose key is unknown.
-- This is one statement, because a row moves between being pending, held and requeued.
with pending as not materialized (
    select id, aggregate_id
      from outbox
     where id > greatest($1::bigint, (select low from outbox_bound))
       and published_at is null and parked_at is null and discarded_at is null and not held)
select coalesce((select id - 1 from pending order by id limit 1), (select max(id) from outbox), 0) as watermark,
       coalesce((select id from outbox_recalled order by shard, id limit 1),
                (select id from pending p
                  where not exists (select from outbox_blocked b where b.aggregate_id = p.aggregate_id offset 0)
                  order by id limit 1)) as next_sendable,
       array(select aggregate_id from outbox_blocked where aggregate_id = any ($2::text[])) as blocked,
       exists (select from outbox_blocked) as has_blocks,
       exists (select from outbox_blocked where aggregate_id = $3::text)
           or (select aggregate_id = $3 and published_at is null and discarded_at is null
                 from outbox order by id desc limit 1) is true as has_unknown_key
