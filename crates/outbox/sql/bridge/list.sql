-- Lists the bridges of the outbox in the search path, with the state of their triggers. A bridge's trigger function
-- stays in Brew's schema even if its trigger or its table is dropped. The function's comment stores the mapping.
select format('%s.%I', pronamespace::regnamespace, proname) as function, obj_description(p.oid, 'pg_proc') as comment,
       min(quote_ident(nspname) || '.' || quote_ident(relname)) filter (where tgparentid = 0) as table,
       coalesce(bool_or(tgenabled in ('D', 'R')), false) as is_disabled
  from pg_proc p
  left join (pg_trigger join pg_class c on c.oid = tgrelid join pg_namespace n on n.oid = relnamespace) on tgfoid = p.oid
 where pronamespace = (select relnamespace from pg_class where oid = to_regclass('outbox_shard'))
   and proname ~ '^bridge_[a-z0-9_]*_[0-9a-f]{8}$' and prorettype = 'trigger'::regtype
 group by p.oid, pronamespace, proname
 order by function
