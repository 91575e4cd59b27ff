-- Returns the LSN up to which a failover of the slot $1 keeps the WAL, as far as the server's settings promise that.
with listed as (
    select case when standby.wal_status <> 'lost' and to_jsonb(standby) ->> 'invalidation_reason' is null
                then standby.restart_lsn end as flushed
      from regexp_matches(lower(current_setting('synchronized_standby_slots', true)), '[a-z0-9_]+', 'g') name
      left join pg_replication_slots standby on standby.slot_name = name[1]
     where (select to_jsonb(s) ->> 'failover' = 'true' from pg_replication_slots s where slot_name = $1))
select coalesce(min(coalesce(flushed, '0/0')), pg_current_wal_flush_lsn()) from listed
