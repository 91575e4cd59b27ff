-- Lists the tables that partition maintenance has created but not attached, and that have the comment $1.
select relname
  from pg_class c
  join pg_constraint rule on rule.conrelid = c.oid and rule.conname = c.relname || '_day'
 where relname between 'outbox_2' and 'outbox_3' and obj_description(c.oid, 'pg_class') = $1
   and relnamespace = (select relnamespace from pg_class where oid = 'outbox'::regclass)
