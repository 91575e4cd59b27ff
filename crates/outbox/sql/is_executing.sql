-- Returns a row if a backend is executing a statement. src/connection/watchdog.rs fills in its pid. Behind a pooler,
-- the pid is null, and any slow statement with this login and application name counts.
--
-- Only the login's own role can see the activity of its sessions.
set local role none;
select pid
  from pg_stat_activity
 where usename = session_user and datname = current_database() and backend_type = 'client backend'
   and wait_event_type is distinct from 'Client'
   and pid <> pg_backend_pid()
   and coalesce(pid = :backend,
                application_name = current_setting('application_name') and query_start < now() - interval '5 seconds',
                true)
