-- Lists the tables that the name $1 can mean. The name may omit the schema, and case is ignored.
-- Brew's own table is excluded, because the application's table is often named `outbox` too.
select format('%I.%I', nspname, relname) as name, quote_ident(relname) as alias,
       $1 in (format('%I.%I', nspname, relname), quote_ident(relname)) as is_exact,
       pg_has_role(relowner, 'usage') as is_owned, relowner::regrole::text as owner,
       relkind = 'r' and exists (select from pg_inherits where inhparent = c.oid) as has_children,
       -- Reuse the name of the existing trigger function, so that a renamed table keeps its function. Two tables must
       -- not share a function, so the table with the original name keeps it, and the other one gets a new name.
       (select name from unnest(array[p.proname::text, by_name, by_oid]) with ordinality as names (name, rank)
         where name = by_name and name = p.proname
            or name is not null and not exists (select from pg_trigger other join pg_proc f on f.oid = other.tgfoid
                                                 where f.proname = name and other.tgrelid <> c.oid
                                                     and other.tgparentid = 0)
         order by rank limit 1) as function,
       (select quote_ident(nspname) from pg_namespace where oid = p.pronamespace) as bridged_to
  from pg_class c
  join pg_namespace n on n.oid = relnamespace
 cross join concat('bridge_', left(regexp_replace(lower(relname), '[^a-z0-9]', '_', 'g'), 40), '_') as prefix
 cross join concat(prefix, left(encode(sha256(convert_to(nspname || '.' || relname, 'UTF8')), 'hex'), 8)) as by_name
 cross join concat(prefix, lpad(to_hex(c.oid::bigint), 8, '0')) as by_oid
  left join lateral (select proname, pronamespace from pg_trigger join pg_proc f on f.oid = tgfoid
                      where tgrelid = c.oid and proname ~ '^bridge_[a-z0-9_]*_[0-9a-f]{8}$'
                      order by tgname <> 'brew_bridge' limit 1) p on true
 where relkind in ('r', 'p') and relpersistence <> 't'
   and lower(replace($1, '"', '')) in (lower(relname), lower(nspname || '.' || relname))
   and not exists (select from pg_constraint where conrelid = c.oid and conname = 'outbox_one_state')
 order by name
