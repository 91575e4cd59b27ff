-- Describes the other sessions that have locked any shard. pg_locks does not show which shards they hold.
select coalesce(string_agg(distinct format('process %s%s, from %s', l.pid,
                               ' (' || nullif(concat_ws(', ', nullif(a.application_name, ''), a.state), '') || ')', coalesce(
                               host(a.client_addr),
                               case a.client_port when -1 then 'a Unix socket' else 'an unknown host' end)), '; '),
                'a process that has just ended')
  from pg_locks l
  left join pg_stat_activity a on a.pid = l.pid
 where l.relation = 'outbox_shard'::regclass and l.mode = 'RowShareLock' and l.pid <> pg_backend_pid()
   and l.database = (select oid from pg_database where datname = current_database())
