-- Compares the table $1 with the expressions of --payload ($2) and --pending ($3). The expressions are only searched,
-- because parsing them can run code. So this recognises only a plain column, and simple conditions joined by AND.
with columns as (
    select quote_ident(attname) as name, atttypid, typcategory,
           substring(pg_get_expr(adbin, adrelid) from '^(''[^'']*''|\d+|true|false)(?:::[\w ."]+)?$') as initial
      from pg_attribute
      join pg_type t on t.oid = atttypid
      left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
     where attrelid = (select c.oid from pg_class c join pg_namespace n on n.oid = relnamespace
                        where format('%I.%I', nspname, relname) = $1)
       and attnum > 0 and not attisdropped),
payload as (select * from columns where name in (trim($2), lower(trim($2)))),
conditions as (
    select coalesce(negated[1], compared[1]) as name, coalesce(compared[2], 'false') as wanted
      from regexp_split_to_table(trim($3), '\s+and\s+', 'i') as condition,
           regexp_match(condition, '^not\s+("[^"]+"|\w+)$', 'i') as negated,
           regexp_match(condition, '^("[^"]+"|\w+)\s*=\s*(''[^'']*''|\d+|true|false)$', 'i') as compared
     where $3 !~* '\mor\M|[()]')
select (select name from payload where atttypid = 'oid'::regtype) as object_column,
       (select name from payload where typcategory = 'S') as text_column,
       (select format('%s defaults to %s', c.name, initial)
          from columns c join conditions w on c.name in (w.name, lower(w.name))
         where case when typcategory in ('S', 'E') then initial <> wanted
                    else wanted !~ '''' and btrim(initial, '''') <> lower(wanted) end
         limit 1) as other_default
