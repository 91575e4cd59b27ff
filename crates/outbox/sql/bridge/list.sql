-- Lists the bridges of the outbox in the search path, with the state of their triggers and tables. A bridge's trigger
-- function stays in Brew's schema even if its trigger or its table is dropped.
select format('%s.%I', pronamespace::regnamespace, proname) as function, obj_description(p.oid, 'pg_proc') as comment,
       quote_ident(nspname) || '.' || quote_ident(relname) as table,
       exists (select from pg_trigger where tgfoid = p.oid and tgenabled in ('D', 'R')) as is_disabled,
       relkind = 'r' and exists (select from pg_inherits where inhparent = c.oid) as has_children,
       relowner <> proowner as has_other_owner,
       (select jsonb_object_agg(attname, typcategory)
          from pg_attribute join pg_type t on t.oid = atttypid where attrelid = c.oid) as columns
  from pg_proc p
  left join (pg_trigger join pg_class c on c.oid = tgrelid join pg_namespace n on n.oid = relnamespace)
         on tgfoid = p.oid and tgparentid = 0
 where pronamespace = (select relnamespace from pg_class where oid = to_regclass('outbox_shard'))
   and proname ~ '^bridge_[a-z0-9_]*_[0-9a-f]{8}$' and prorettype = 'trigger'::regtype
 order by function
