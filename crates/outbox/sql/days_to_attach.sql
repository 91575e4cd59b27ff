-- Returns the days that need a partition attached. Such a day has rows in the default partition, or has a table that
-- was created by partition maintenance but not yet attached. The result is limited to the oldest 366 days, in case a
-- writer supplies arbitrary values for created_at.
select day
  from (select (created_at at time zone 'UTC')::date as day from outbox_default
         union
        select to_date(right(c.relname, 8), 'YYYYMMDD')
          from pg_class c
          -- Partition maintenance drops the `_day` constraint when it attaches a table. This join therefore excludes
          -- the partitions that an operator has detached.
          join pg_constraint rule on rule.conrelid = c.oid and rule.conname = c.relname || '_day'
         where c.relname ~ '^outbox_[0-9]{8}$' and not c.relispartition
           and c.relnamespace = (select relnamespace from pg_class where oid = 'outbox'::regclass)) days
 order by day
 limit 366
