-- Lists the application's tables that a table of the same name in Brew's schema $1 hides from some role. That happens
-- if Brew's schema comes first in the role's search_path. The default path starts with the schema of the role's name.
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
   -- Two outboxes of Brew's in one search path are no mistake.
   and not exists (select from pg_class where relnamespace = n.oid and relname = 'outbox_bound')
 order by 1
