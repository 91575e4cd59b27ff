-- Guesses a mapping for each table with `outbox` in its name that is neither Brew's nor bridged. The guess uses the
-- column names of common outbox libraries. Returns one row per table, with the arguments of `outbox-publisher bridge`.
with columns as (
    select format('%I.%I', nspname, relname) as source, relname::text, attnum, quote_ident(attname) as name,
           replace(lower(attname), '_', '') as plain, typcategory::text as category
      from pg_class c
      join pg_namespace n on n.oid = relnamespace
      join pg_attribute on attrelid = c.oid and attnum > 0 and not attisdropped
      join pg_type t on t.oid = atttypid
     where relkind in ('r', 'p') and not relispartition and relpersistence <> 't' and relname ~* 'outbox'
       and not exists (select from pg_constraint where conrelid = c.oid and conname = 'outbox_one_state')
       and not exists (select from pg_trigger where tgrelid = c.oid and tgname = 'brew_bridge')),
-- A rule applies to the columns that match its name pattern and its type category. The first rule of a flag wins. In a
-- value, %1$s is the column and %2$L is the table's name as a constant.
rules (rank, flag, names, categories, value) as (values
    (1, '--key', 'aggregateid|(event|record|message|partition)?key', '.', '%1$s'),
    (2, '--key', '.*', '.', '%2$L'),
    (3, '--topic', 'topic|destination', '.', '%1$s'),
    (4, '--topic', 'aggregatetype', '.', '''outbox.event.'' || %1$s'),
    (5, '--topic', '.*', '.', '%2$L'),
    (6, '--payload', '(event|message)?(payload|data|body|content)|message', '.', '%1$s'),
    (7, '--id', 'uuid|eventid', '.', '%1$s'),
    (8, '--id', 'id', '.', '%1$s'),
    (9, '--type', '(event|message|record)?(type|name)', '.', '%1$s'),
    (10, '--headers', 'headers|metadata', 'U', '%1$s'),
    (11, '--pending', '(published|processed|sent|completed)(at|on)', 'D', '%1$s is null'),
    (12, '--pending', '(is)?(published|processed|sent)', 'B', 'not %1$s'),
    (13, '--pending', 'status', 'N', '%1$s = 0'),
    (14, '--pending', 'status', '[SE]', '%1$s = ''NEW'''),
    (15, '--done', '(published|processed|sent|completed)(at|on)', 'D', '%1$s = now()'),
    (16, '--done', '(is)?(published|processed|sent)', 'B', '%1$s = true'),
    (17, '--done', 'status', '[NSE]', 'delete'),
    (18, '--order-by', 'id', 'N', '%1$s'),
    (19, '--order-by', '(created|occurred)(at|on)', 'D', '%1$s')),
guesses as (
    select distinct on (source, flag) source, flag, rank, format(value, name, relname) as value
      from columns join rules on plain ~ ('^(' || names || ')$') and category ~ categories
     order by source, flag, rank, attnum)
select array['--table', source] || array_agg(word order by rank, position)
  from guesses g, unnest(array[flag, value]) with ordinality as words (word, position)
 -- Suggest --pending, --done and --order-by only together.
 where rank < 11 or (select count(*) = 3 from guesses where source = g.source and rank >= 11)
 group by source
having bool_or(flag = '--payload')
 order by source
