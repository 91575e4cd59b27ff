-- The alerts SlotKeepsLog and NotifyQueueIsFilling have the same limits.
select (select format('the %s replication slot %s retains %s MB of WAL; see SlotKeepsLog in the runbook',
                      case when active then 'active' else 'inactive' end, slot_name, round(bytes / 1e6))
          from pg_replication_slots, pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn) bytes
         where database = current_database() and bytes > 1e9 order by bytes desc limit 1) as wal,
       (select format('the NOTIFY queue is %s %% full; end the session that ran LISTEN, and has stalled',
                      round(usage * 100))
          from pg_notification_queue_usage() usage where usage > 0.1) as notifications
