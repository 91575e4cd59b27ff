-- Describes objects of one schema, and the columns, constraints and triggers of the tables among them. The enclosing
-- query defines `scope`, with the schema `home` and the `names` of its relations. It also defines `functions`, with
-- rows of pg_proc.
-- A repair can restore a `definition`, but not a `shape`.
with relations as materialized (
    select oid, relname, relkind, relpersistence, relispartition, relpartbound
      from pg_class
     where relname = any ((select names from scope)::name[]) and relnamespace = (select home from scope)),
tables as materialized (
    select array(select oid from relations where relkind in ('r', 'p')) as oids)
select 'table' as kind, '' as parent, relname::text as name,
       concat(case relkind when 'p' then pg_get_partkeydef(oid) end, pg_get_expr(relpartbound, 0)) as shape,
       case relpersistence when 'p' then 'set logged' else 'set unlogged' end as definition
  from relations where relkind in ('r', 'p')
 union all
select 'index', '', relname, '', ''
  from relations
 where relkind in ('i', 'I') and not (select indisprimary or relispartition from pg_index where indexrelid = oid)
 union all
select 'sequence', '', relname, '',
       (select format('increment %s maxvalue %s cache %s %s', seqincrement, seqmax, seqcache,
                      case when seqcycle then 'cycle' else 'no cycle' end)
          from pg_sequence where seqrelid = oid)
  from relations where relkind = 'S'
 union all
select 'column', relname, attname,
       concat_ws(' ', format_type(atttypid, atttypmod), case when attidentity <> '' then 'identity' end,
                 case when attgenerated <> '' then 'generated as ' || expression end),
       concat(format('alter %I %s not null', attname, case when attnotnull then 'set' else 'drop' end),
              case when attgenerated = '' and attidentity = '' then format(', alter %I %s', attname, case
                  -- This default is the outbox's name, which an operator chooses.
                  when attname = 'source' and expression ~ '^''[^'']*''::[a-z ]+$' then 'set default ''unnamed'''
                  else coalesce('set default ' || expression, 'drop default') end) end)
  from relations r,
       lateral (select *, (select pg_get_expr(adbin, adrelid) from pg_attrdef
                            where adrelid = attrelid and adnum = attnum) as expression
                  from pg_attribute where attrelid = r.oid and attnum > 0 and not attisdropped offset 0) columns
 where relkind in ('r', 'p') and not relispartition
 union all
select case contype when 'p' then 'primary key' else 'check' end, (select relname from relations where oid = conrelid),
       conname, '', replace(pg_get_constraintdef(oid), ' NOT VALID', '')
  from pg_constraint
 where conrelid = any ((select oids from tables)::oid[]) and contype in ('p', 'c') and coninhcount = 0
 union all
select 'trigger', (select relname from relations where oid = tgrelid), tgname, '',
       pg_get_triggerdef(oid, true) || case when tgenabled in ('D', 'R') then ' disabled' else '' end
  from pg_trigger
 where tgrelid = any ((select oids from tables)::oid[]) and not tgisinternal and tgparentid = 0
 union all
-- The hash leaves out comments and white space, which a migration tool may change.
select 'function', '', proname, '',
       concat_ws(' ', pg_get_function_arguments(oid), 'returns', pg_get_function_result(oid), provolatile, proisstrict,
                 prosecdef, proconfig, pg_get_function_sqlbody(oid),
                 left(encode(sha256(convert_to(
                     translate(regexp_replace(prosrc, '--[^\n]*', '', 'g'), E' \t\r\n', ''), 'UTF8')), 'hex'), 16))
  from functions
