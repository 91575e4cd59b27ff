-- Lists the application's tables that are shadowed by a table of the same name in Brew's schema $1. A table is shadowed
-- for a role if Brew's schema comes first in that role's search_path. By default, a role's search_path starts with the
-- schema that is named after the role.
with paths as (
    select rolname, string_to_array(replace(translate(coalesce(
               (select substr(setting, length('search_path=') + 1)
                  from pg_db_role_setting, unnest(setconfig) as setting
                 where setrole in (0, r.oid) and starts_with(setting, 'search_path=')
                   and setdatabase in (0, (select oid from pg_database where datname = current_database()))
                 order by setrole desc, setdatabase desc limit 1),
               '"$user", public'), '" ', ''), '$user', rolname), ',') as path
      from pg_roles r where rolcanlogin)
select format('%I.%I hides %I.%I from the role %I, whose search_path has Brew''s schema first',
              $1, relname, nspname, relname, rolname)
  from pg_class c join pg_namespace n on n.oid = relnamespace, paths
 where relkind in ('r', 'p', 'v') and array_position(path, $1) < array_position(path, nspname::text)
   and (relname = 'outbox' or relname ~ '^outbox_' and to_regclass(format('%I.%I', $1, relname)) is not null)
   -- Skip the schemas that contain another of Brew's outboxes, because a search path may contain two outboxes.
   and not exists (select from pg_class where relnamespace = n.oid and relname = 'outbox_bound')
 order by 1
