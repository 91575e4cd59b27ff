-- Returns a GRANT statement for each privilege that publishing needs and a role lacks.
-- src/install/privileges.rs replaces the placeholders that start with a colon.
with home as materialized (
    select relnamespace::regnamespace as home from pg_class where oid = 'outbox'::regclass),
wanted (privilege, relation) as (
    select privilege, to_regclass(format('%s.%I', home, name))
      from home, unnest(:tables) name, unnest('{select, insert, update, delete}'::text[]) privilege
     where name <> 'outbox_default'
     union all
    select 'select', inhrelid from pg_inherits where inhparent = 'outbox'::regclass
     union all
    select 'select', to_regclass(home || '.outbox_id_seq') from home
     union all
    select 'select', coalesce(to_regclass(home || '.outbox_migrations'), to_regclass(home || '.seaql_migrations'))
        from home)
select format('grant usage on schema %s to %I;', home, :role) from home
    where not has_schema_privilege(:role, home, 'usage')
 union all
select format('grant %s on %s to %I;', privilege,
              string_agg(format('%s.%I', home, (select relname from pg_class where oid = relation)), ', '), :role)
  from wanted, home
 where not has_table_privilege(:role, relation, privilege)
 group by privilege
 union all
-- A timer's event takes its id when a publisher fires it.
select format('grant usage on sequence %s.outbox_id_seq to %I;', home, :role) from home
 where to_regclass(home || '.outbox_timers') is not null
   and not has_sequence_privilege(:role, to_regclass(home || '.outbox_id_seq'), 'usage, update')
 union all
select format('grant execute on function %s.%I to %I;', home, name, :role)
  from home, unnest('{outbox_source_name, outbox_schema, outbox_check_size}'::text[]) name
 where not has_function_privilege(:role, to_regproc(format('%s.%I', home, name)), 'execute')
