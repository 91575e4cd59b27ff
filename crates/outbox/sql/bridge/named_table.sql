-- Finds the table with the quoted name $1, unless it is bridged, and whether the role $2 has the privileges of its
-- owner. Unlike to_regclass, this needs no privilege on the table's schema.
select pg_has_role($2, relowner, 'member') as is_owned
  from pg_class c join pg_namespace n on n.oid = relnamespace
 where relname = (parse_ident($1))[2]::name and nspname = (parse_ident($1))[1]::name and relkind in ('r', 'p')
   and not exists (select from pg_trigger where tgrelid = c.oid and tgname = 'brew_bridge')
