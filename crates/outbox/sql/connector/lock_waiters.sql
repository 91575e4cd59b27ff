-- Returns a row if sessions wait for this session's advisory lock, and all of them could accept a gap. Any role can
-- request the lock. Postgres grants it to the first waiter, which would stop the stream for as long as it kept it.
select from pg_locks held
  join pg_locks wanted using (locktype, database, classid, objid, objsubid)
  join pg_stat_activity waiter on waiter.pid = wanted.pid
 where locktype = 'advisory' and held.pid = pg_backend_pid() and not wanted.granted
having bool_and(exists (select from pg_roles
                         where pg_has_role(waiter.usesysid, oid, 'member')
                           and has_table_privilege(oid, 'outbox_stream', 'update')))
