-- Lists the tables that the name $1 can mean. The name may omit the schema, and case is ignored.
-- Brew's own table is excluded, because the application's table is often named `outbox` too.
select format('%I.%I', nspname, relname) as name, quote_ident(relname) as alias,
       $1 in (format('%I.%I', nspname, relname), quote_ident(relname)) as is_exact,
       pg_has_role(relowner, 'usage') as is_owned, relowner::regrole::text as owner,
       relkind = 'r' and exists (select from pg_inherits where inhparent = c.oid) as has_children,
       -- Reuse the name of the existing trigger function, if any, so that a renamed table keeps its function.
       coalesce(p.proname::text,
                concat('bridge_', left(regexp_replace(lower(relname), '[^a-z0-9]', '_', 'g'), 40), '_',
                       left(encode(sha256(convert_to(nspname || '.' || relname, 'UTF8')), 'hex'), 8))) as function,
       (select quote_ident(nspname) from pg_namespace where oid = p.pronamespace) as bridged_to
  from pg_class c
  join pg_namespace n on n.oid = relnamespace
  left join pg_trigger t on tgrelid = c.oid and tgname = 'brew_bridge'
  left join pg_proc p on p.oid = tgfoid
 where relkind in ('r', 'p') and relpersistence <> 't'
   and lower(replace($1, '"', '')) in (lower(relname), lower(nspname || '.' || relname))
   and not exists (select from pg_constraint where conrelid = c.oid and conname = 'outbox_one_state')
 order by name
