-- Lists the sessions that wait for this session's advisory lock, and that could accept a gap. Any role can request the
-- lock, and would stop the stream for as long as it kept it.
select from pg_locks held
  join pg_locks wanted using (locktype, database, classid, objid, objsubid)
  join pg_stat_activity waiter on waiter.pid = wanted.pid
 where locktype = 'advisory' and held.pid = pg_backend_pid() and not wanted.granted
   and exists (select from pg_roles
                where pg_has_role(waiter.usesysid, oid, 'member')
                  and has_table_privilege(oid, 'outbox_stream', 'update'))
