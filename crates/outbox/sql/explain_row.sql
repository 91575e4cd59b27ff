-- Returns the state of the row with id $1. Also returns its aggregate's outbox_blocked entry and the outbox's pause.
-- rows_ahead counts at most 100,000 rows. The aggregate id and topic of an unreadable row are escaped, because they may
-- not be valid UTF-8. An aggregate id that is in outbox_blocked is readable.
-- shard_is_locked is set for a session that is read-only or lacks UPDATE on outbox_shard. It relies on a row lock
-- storing the locker's transaction id in xmax. Otherwise it is null, and the caller tries to lock the shard. That fails
-- on a standby, which cannot see the primary's locks.
select case when unreadable and b.aggregate_id is null
            then encode(convert_to(o.aggregate_id, 'SQL_ASCII'), 'escape') else o.aggregate_id end as aggregate_id,
       case when unreadable then encode(convert_to(o.topic, 'SQL_ASCII'), 'escape') else o.topic end as topic,
       o.shard, o.last_error,
       case when pg_is_in_recovery() then null
            when current_setting('transaction_read_only')::boolean or not has_any_column_privilege('outbox_shard', 'update')
            then exists (select from outbox_shard s join pg_locks l on l.transactionid = s.xmax where s.shard = o.shard)
       end as shard_is_locked,
       o.published_at is not null as published, o.parked_at is not null as parked,
       o.discarded_at is not null as discarded, o.attempts > 0 or o.held as retrying,
       (extract(epoch from clock_timestamp() - coalesce(o.published_at, o.discarded_at, o.parked_at, o.created_at))
           * 1000)::bigint as age_ms,
       c.paused_by || ': ' || coalesce(c.paused_why, '') as paused,
       b.outbox_id as blocking_id, b.reason as block_reason,
       (extract(epoch from b.retry_at - clock_timestamp()) * 1000)::bigint as next_try_in_ms,
       (select count(*) from (
               select from outbox w
                where o.published_at is null
                  and w.shard = o.shard and w.id < o.id and w.id > (select low from outbox_bound)
                  and w.published_at is null and w.parked_at is null and w.discarded_at is null and not w.held
                limit 100000) earlier) as rows_ahead
  from outbox o
 cross join outbox_control c
 cross join lateral (select o.published_at is null and starts_with(o.last_error, 'the row cannot be read') as unreadable) failure
  left join outbox_blocked b on b.aggregate_id = o.aggregate_id
 where o.id = $1
 -- Rows can share an id after the sequence was set back. Prefer a parked row, and then an unpublished row.
 order by o.parked_at is null, o.published_at is not null
 limit 1
