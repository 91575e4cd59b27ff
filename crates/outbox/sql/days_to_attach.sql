-- Days that have rows in the default partition, or a table of their own that an earlier run has not attached. Oldest
-- first; not without end, should a writer make up its dates.
select day
  from (select (created_at at time zone 'UTC')::date as day from outbox_default
         union
        select to_date(right(c.relname, 8), 'YYYYMMDD')
          from pg_class c
          -- One that a person has detached has no such rule.
          join pg_constraint rule on rule.conrelid = c.oid and rule.conname = c.relname || '_day'
         where c.relname ~ '^outbox_[0-9]{8}$' and not c.relispartition
           and c.relnamespace = (select relnamespace from pg_class where oid = 'outbox'::regclass)) days
 order by day
 limit 366
