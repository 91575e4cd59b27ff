-- Lists the daily partitions that an operator has detached. A table that partition maintenance has not yet attached
-- still has the check constraint for its day. An application's table of such a name lacks the outbox's columns.
select relname::text as name, relnamespace::regnamespace::text as schema
  from pg_class c
 where relname between 'outbox_2' and 'outbox_3' and relname ~ '^outbox_[0-9]{8}$' and relkind = 'r'
     and not relispartition
   and relnamespace = (select relnamespace from pg_class where oid = to_regclass('outbox'))
   and not exists (select from pg_constraint where conrelid = c.oid and conname = relname || '_day')
   and exists (select from pg_attribute where attrelid = c.oid and attname = 'discarded_at')
   and has_table_privilege(oid, 'select')
