-- Returns the oldest open transaction that has written to the outbox, if the watermark is over 10,000 ids behind.
-- Only a privileged role can see when another role's transaction began. The query therefore compares the transaction's
-- id with the one that marked a row some seconds ago. oldest_writer.sql explains the locks.
with marked as materialized (
    select xmin as marked_by, published_at
      from outbox where id > (select low from outbox_bound) + 10000
     order by id, created_at
     limit 1),
locks as materialized (
    select * from pg_locks where exists (select from marked where published_at < now() - interval '2 seconds'))
select written.pid, usename::text, application_name,
       (select max(id) from outbox) - (select low from outbox_bound) as ids_behind
  from locks written
  join locks own on own.virtualtransaction = written.virtualtransaction
   and own.locktype = 'transactionid' and own.mode = 'ExclusiveLock'
  left join pg_stat_activity activity on activity.pid = written.pid
 where written.mode = 'RowExclusiveLock' and written.relation = 'outbox'::regclass
   and written.database = (select oid from pg_database where datname = current_database())
   and age(own.transactionid) > (select age(marked_by) from marked)
 order by age(own.transactionid) desc
 limit 1
