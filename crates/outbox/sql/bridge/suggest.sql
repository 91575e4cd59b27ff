-- Guesses a mapping for each table with `outbox` in its name, and for Eventuate's and Spring Modulith's tables. Omits
-- Brew's own tables and bridged tables. The guess uses the column names of common outbox libraries. Returns one row per
-- table, with the arguments of `outbox-publisher bridge`, and the columns that those arguments do not use.
with columns as (
    select format('%I.%I', nspname, relname) as source, attnum, quote_ident(attname) as name,
           replace(lower(attname), '_', '') as plain,
           case when atttypid = 'oid'::regtype then 'L' else typcategory::text end as category,
           substring(pg_get_expr(adbin, adrelid) from '^(''[^'']*''|\d+|true|false)(?:::[\w ."]+)?$') as initial
      from pg_class c
      join pg_namespace n on n.oid = relnamespace
      join pg_attribute on attrelid = c.oid and attnum > 0 and not attisdropped
      join pg_type t on t.oid = atttypid
      left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
     where relkind in ('r', 'p') and not relispartition and relpersistence <> 't'
       and (relname ~* 'outbox' or relname = 'event_publication'
            or relname = 'message'
               and exists (select from pg_attribute where attrelid = c.oid and attname = 'destination'))
       and not exists (select from pg_constraint where conrelid = c.oid and conname = 'outbox_one_state')
       and not exists (select from pg_trigger where tgrelid = c.oid and tgname = 'brew_bridge')),
-- A rule applies to the columns that match its name pattern and its type category. For each flag, the first matching
-- rule wins. In a value, %s stands for the column's name, and %2$s for its constant default, which it must then have.
-- The category L is a large object's id.
rules (rank, flag, names, categories, value) as (values
    (1, '--key', 'aggregateid|(event|record|message|partition)?key', '.', '%s'),
    (2, '--key', '(?!event|message|trace|correlation|uu|listener).+id', '.', '%s'),
    (3, '--key', '.*', '.', '''CHOOSE_A_KEY'''),
    (4, '--topic', 'topic|destination', '.', '%s'),
    (5, '--topic', 'aggregatetype', '.', '''outbox.event.'' || %s'),
    (6, '--topic', '.*', '.', '''CHOOSE_A_TOPIC'''),
    (7, '--payload', '(event|message)?(payload|data|body|content)|message|serializedevent', '[^L]', '%s'),
    (7, '--payload', '(event|message)?(payload|data|body|content)|message|serializedevent', 'L', 'lo_get(%s)'),
    (8, '--id', 'uuid|eventid', '.', '%s'),
    (9, '--id', 'id', '.', '%s'),
    (10, '--type', '(event|message|record)?(type|name|kind)', '.', '%s'),
    (11, '--headers', 'headers|metadata', 'U', '%s'),
    (12, '--pending', '(published|processed|sent|completed)(at|on)|completiondate', 'D', '%s is null'),
    (13, '--pending', '(is)?(published|processed|sent)', 'B', 'not %s'),
    (14, '--pending', 'status|published', '[NSE]', '%s = %2$s'),
    (15, '--pending', 'status|published', 'N', '%s = 0'),
    (16, '--pending', 'status', '[SE]', 'upper(%s::text) in (''NEW'', ''PENDING'', ''CREATED'', ''READY'')'),
    (17, '--done', '(published|processed|sent|completed)(at|on)|completiondate', 'D', '%s = now()'),
    (18, '--done', '(is)?(published|processed|sent)', 'B', '%s = true'),
    (19, '--done', 'status', '[NSE]', 'delete'),
    (20, '--done', 'published', 'N', '%s = 1'),
    (21, '--order-by', 'id', 'N', '%s'),
    (22, '--order-by', '(created|occurred)(at|on)|publicationdate|creationtime', '[DN]', '%s')),
guesses as (
    select distinct on (source, flag) source, flag, rank, format(value, name, initial) as value,
           case when value ~ '%s' then name end as used
      from columns join rules on plain ~ ('^(' || names || ')$') and category ~ categories
     where initial is not null or strpos(value, '%2$s') = 0
     order by source, flag, rank, attnum)
select array['--table', source] || array_agg(word order by rank, position) as arguments,
       source, min(value) filter (where flag = '--payload') as payload,
       array(select name from columns c
              where c.source = g.source and array_position(array_agg(g.used), name) is null
              order by attnum) as unused_columns
  from guesses g, unnest(array[flag, value]) with ordinality as words (word, position)
 -- Suggest --pending, --done and --order-by only together.
 where rank < 12 or (select count(*) = 3 from guesses where source = g.source and rank >= 12)
 group by source
having bool_or(flag = '--payload')
 order by source
