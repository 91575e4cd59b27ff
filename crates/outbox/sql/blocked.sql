-- Returns two sets of outbox_blocked entries. The first set belongs to the locked shards $1 and is due for a retry. The
-- second set belongs to the aggregates $2. outbox_blocked can be large, so both parts are written to avoid a full scan.
(select aggregate_id, outbox_id, attempts, (extract(epoch from clock_timestamp() - since) * 1000)::bigint as age_ms,
        true as due, reason
   from outbox_blocked
  where shard = any ($1::smallint[]) and retry_at <= statement_timestamp()
  order by retry_at
  limit 500)
 union all
select aggregate_id, outbox_id, attempts, 0, false, null
  from outbox_blocked
 where aggregate_id = any ($2::text[])
