-- Returns the WAL positions that the previous CDC leader stored. A marked_lsn beyond the end of this server's WAL is
-- ignored, because it must have been copied from another server together with the outbox.
select case when marked_lsn <= pg_current_wal_insert_lsn() then marked_lsn end as marked_lsn, swept_lsn, swept_epochs
  from outbox_stream
