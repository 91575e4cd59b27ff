-- Lists the bridges of the outbox in the search path, with the state of their functions, triggers and tables. A
-- bridge's trigger function stays in Brew's schema even if its trigger or its table is dropped.
with home as materialized (
    select relnamespace as home from pg_class where oid = to_regclass('outbox_shard')),
functions as materialized (
    select oid, proname, proowner, prorettype, prosrc, prosecdef, proconfig
      from pg_proc
     where proname between 'bridge_' and 'bridgf' and pronamespace = (select home from home))
select p.proname::text as name, quote_ident((select nspname from pg_namespace where oid = home)) as schema,
       obj_description(p.oid, 'pg_proc') as comment,
       (select jsonb_object_agg(substr(f.proname, length(p.proname) + 1), jsonb_build_object(
                   'body', f.prosrc, 'is_definer', f.prosecdef, 'settings', coalesce(f.proconfig, '{}'),
                   'has_same_owner', f.proowner = p.proowner and has_function_privilege(p.proowner, f.oid, 'execute')))
          from functions f where starts_with(f.proname, p.proname)) as functions,
       quote_ident(nspname) || '.' || quote_ident(relname) as table,
       is_disabled, was_disabled, is_current,
       coalesce(relkind = 'r' and exists (select from pg_inherits where inhparent = c.oid), false) as has_children,
       coalesce(relowner <> p.proowner, false) as has_other_owner,
       coalesce(pg_has_role(relowner, p.proowner, 'member'), false) as is_trusted,
       coalesce(not pg_has_role(p.proowner, relowner, 'member'), false) as would_gain_privileges,
       coalesce(has_schema_privilege(p.proowner, home, 'usage')
                and has_table_privilege(p.proowner, to_regclass('outbox'), 'insert')
                and has_sequence_privilege(p.proowner, to_regclass('outbox_id_seq'), 'usage')
                and has_function_privilege(p.proowner, to_regproc('outbox_binary_enabled'), 'execute'),
                    false) as can_append,
       exists (select from pg_class o, pg_roles r
                where o.oid = to_regclass('outbox') and r.oid = p.proowner
                  and o.relrowsecurity and not (rolsuper or rolbypassrls)
                  and (o.relforcerowsecurity or not pg_has_role(r.oid, o.relowner, 'usage'))
                  and not exists (select from pg_policy, unnest(polroles) role
                                   where polrelid = o.oid and polcmd in ('a', '*') and polpermissive
                                     and case role when 0 then true else pg_has_role(r.oid, role, 'usage') end))
           as lacks_policy,
       (select jsonb_object_agg(attname, typcategory)
          from pg_attribute join pg_type t on t.oid = atttypid where attrelid = c.oid) as columns,
       has_schema_privilege(p.proowner, home, 'create') as can_create,
       p.proowner as owner
  from functions p
 cross join home
  left join (pg_trigger t join pg_class c on c.oid = tgrelid join pg_namespace n on n.oid = relnamespace)
         on tgfoid = p.oid and tgparentid = 0 and tgname <> 'brew_bridge_replica' and relpersistence <> 't'
  -- A trigger of a partitioned table has a copy on each partition.
 cross join lateral (
     select coalesce(bool_or(tgname <> 'brew_bridge_replica' and tgenabled in ('D', 'R')), false) as is_disabled,
            -- ENABLE TRIGGER ALL does not restore ENABLE REPLICA, so it leaves this trace.
            coalesce(bool_or(tgname = 'brew_bridge_replica' and tgenabled in ('O', 'D')), false) as was_disabled,
            count(distinct tgname) = 2
                and bool_and(:is_current and tgenabled = case tgname when 'brew_bridge' then 'O' else 'R' end)
                as is_current
       from pg_trigger t
      where tgfoid = p.oid
        and c.oid in (select tgrelid union select relid from pg_partition_ancestors(tgrelid))) triggers
 where p.proname ~ '^bridge_[a-z0-9_]*_[0-9a-f]{8}$' and p.prorettype = 'trigger'::regtype
 order by name, "table"
