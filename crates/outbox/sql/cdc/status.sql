-- The state that the CDC leader polls, because the replication stream does not carry it.
select paused_at is not null as paused,
       :stamp as stamp,
       exists (select from outbox_blocked where retry_at <= statement_timestamp()) as retry_due,
       (select sum(epoch)::bigint from outbox_shard) as epochs,
       pg_current_wal_insert_lsn() as wal_end
  from outbox_control
