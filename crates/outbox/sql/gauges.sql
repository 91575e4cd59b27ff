-- Returns the backlog's size, its age in seconds, the number of parked rows, the WAL bytes that a replication slot
-- retains, the first pending id, and whether the outbox is paused. Beyond 10,000 rows, the size is estimated from the
-- ids.
with watermark as materialized (
    -- The watermark is the id above which to search for pending rows. Use 0 instead of the stored watermark if the
    -- sequence has been set back below it (see observe_ids.sql).
    select case when (select last_value from outbox_id_seq) < bound.low
                  or exists (select from outbox o
                              where o.id = (select low from outbox_bound)
                                and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
                                and not exists (select from outbox_recalled r where r.shard = o.shard and r.id = o.id))
                then 0 else bound.low end as low
      from outbox_bound bound),
first as materialized (
    select o.id, o.created_at
      from outbox o
     where o.id > (select low from watermark)
       and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
     order by o.id, o.created_at
     limit 1)
select (select case when count(*) < 10000 then count(*) else 10000 + (select last_value from outbox_id_seq) - max(id) end
          from (select o.id
                  from outbox o
                 where o.id >= (select id from first)
                   and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
                 order by o.id, o.created_at
                 limit 10000) ready)
     + (select count(*) from (select from outbox where held limit 100000) waiting)
     + (select count(*) from (select from outbox_recalled where id <= (select low from watermark) limit 100000) requeued)
           as pending,
       coalesce(extract(epoch from clock_timestamp() - least(
           (select created_at from first),
           (select min(b.created_at) from outbox_blocked b where b.retry_at is not null))), 0)::float8
           as oldest_pending_age_s,
       (select count(*) from outbox where parked_at is not null) as parked,
       coalesce((select max(pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn))
                   from pg_replication_slots where database = current_database()), 0)::float8 as slot_lag_bytes,
       (select id from first) as first_pending,
       (select paused_at is not null from outbox_control) as paused
