-- Lists the differences between an outbox or an inbox in the search path and what Brew would install. Reads only the
-- catalogs. An object that Brew does not install, such as an application's index, is no difference.
-- $1: a file from expected/. $2: the names of the applied migrations.
-- `repair` is a statement that removes the difference. It is empty if running the schema's script does that, and null
-- if only an operator can.
with file as materialized (
    select $1::jsonb as file),
anchors as materialized (
    select file ->> 'table' = 'outbox' as is_outbox, to_regclass(file ->> 'table') as main_table,
           (select pronamespace from pg_proc where oid = to_regproc(file ->> 'function')) as of_function,
           (select relnamespace from pg_class where oid = to_regclass(file ->> 'table')) as of_table,
           array(select jsonb_array_elements_text(file -> 'migrations')) as known,
           array(select name from unnest($2::text[]) name where name ~ (file ->> 'pattern')) as applied
      from file),
version as materialized (
    select case when is_outbox then coalesce(of_function, of_table)
                else coalesce(of_table, of_function) end as home,
           -- Assume the newest version if the history is lost or unreadable.
           case when applied = '{}' and of_function is not null then known else applied end as applied,
           -- The expected definitions are those of this version. An earlier or a later version has others.
           applied = '{}' or (applied @> known and applied <@ known) as is_current
      from anchors),
expected as materialized (
    select * from jsonb_to_recordset((select file -> 'objects' from file))
                  as object (kind text, parent text, name text, shape text, definition text, since text)
     where since = any ((select applied from version)::text[])),
scope as materialized (
    select home, array(select name from expected where parent = '') as names from version),
functions as materialized (
    select oid, proname, proowner, proacl, prosrc, provolatile, proisstrict, prosecdef, proconfig, proargnames
      from pg_proc
     where proname = any ((select names from scope)::name[]) and pronamespace = (select home from scope)),
-- Brew's SECURITY DEFINER functions, each with a table that it reads.
definers as materialized (
    select oid, proname, proowner, reads
      from functions
      join (values ('outbox_binary_enabled', '', 'outbox_control'),
                   ('inbox_is_replay', 'consumer text, event_id text', 'inbox_replays'),
                   ('inbox_follow_up_salt', 'consumer text, cause_id text', 'inbox_replays'),
                   ('inbox_stop_reason', 'consumer text', 'inbox_renames')) definer (name, arguments, reads)
        on proname = name and prosecdef and pg_get_function_arguments(oid) = arguments),
actual as materialized (:describe),
compared as materialized (
    -- An application can overload a function's name, so prefer the exact match.
    select distinct on (kind, parent, name) e.*, a.name is null as is_missing,
           a.shape as actual_shape, a.definition as actual_definition,
           format('%s.%I', (select home::regnamespace from scope), coalesce(nullif(parent, ''), name)) as relation
      from expected e left join actual a using (kind, parent, name)
     order by kind, parent, name, a.definition <> e.definition),
different as materialized (
    select c.*, cleaned[1] <> cleaned[2] as has_other_shape
      from (select * from compared
             where is_missing or (shape, definition) <> (actual_shape, actual_definition) offset 0) c,
           -- The casts, parentheses, quotes and aliases of a printed expression depend on the Postgres version. A
           -- printed timestamp depends on the session.
           lateral (select array(select regexp_replace(replace(text, (select home::regnamespace || '.' from scope), ''),
                                                       $re$'[^']*'::timestamp|::[a-z]+| AS "*\w+|[\s()'"]$re$, '', 'g')
                                   from unnest(array[shape, actual_shape, definition, actual_definition]) text)
                           as cleaned) texts
     where case when is_missing then parent not in (select name from compared where kind = 'table' and is_missing)
                else (select is_current from version) and (cleaned[1] <> cleaned[2] or cleaned[3] <> cleaned[4]) end),
-- A table that was renamed keeps the name of its primary key. An outbox that was moved keeps its triggers.
moved as materialized (
    select d.name, c.oid::regclass as actual, relname, relnamespace, home
      from different d, scope, pg_class c
     where kind = 'table' and is_missing
       and c.oid = coalesce(
               (select indrelid from pg_index where indexrelid = to_regclass(d.relation || '_pkey')),
               (select tgrelid from pg_trigger
                 where d.name = 'outbox' and tgfoid = to_regproc(home::regnamespace || '.outbox_begin_anew') limit 1))),
found (kind, name, change, repair) as (
    select 'table', name, format('was renamed to %s', actual),
           concat(case when relnamespace <> home
                       then format('alter table %s set schema %s; ', actual, home::regnamespace) end,
                  case when relname <> name
                       then format('alter table %s.%I rename to %I;', home::regnamespace, relname, name) end)
      from moved
     union all
    select kind, concat(nullif(parent, '') || '.', name),
           case when is_missing then 'is missing'
                when has_other_shape then format('is "%s" instead of "%s"', actual_shape, shape)
                when name = 'published_at' and actual_definition like '%set default%'
                    then 'has a default, so new rows count as published; `brewctl outbox verify` finds them'
                else 'differs from its installed definition' end,
           case when has_other_shape or kind = 'column' and is_missing then null
                when kind in ('primary key', 'check')
                    then format('alter table %s drop constraint if exists %2$I, add constraint %2$I %3$s %4$s',
                                relation, name, definition, case kind when 'check' then 'not valid' end)
                when is_missing or kind in ('function', 'trigger') then ''
                else format('alter %s %s %s', replace(kind, 'column', 'table'), relation, definition) end
      from different where kind <> 'table' or name not in (select name from moved)
     union all
    select 'column', format('%s.%s', parent, name), 'needs a value that Brew does not supply', null
      from actual
     where kind = 'column' and definition like '%set not null%drop default' and (select is_current from version)
       and (parent, name) not in (select parent, name from expected)
     union all
    select 'partition', oid::regclass::text, 'is unlogged, so a crash empties it',
           format('alter table %s set logged', oid::regclass)
      from pg_class
     where oid = any (array(select inhrelid from pg_inherits where inhparent = (select main_table from anchors)))
       and relpersistence = 'u' and relname <> all ((select names from scope)::name[])
     union all
    select 'function', f.oid::regproc::text, format('runs as %s, which cannot read %s', proowner::regrole, relname),
           format('alter function %s owner to %s', f.oid::regprocedure, relowner::regrole)
      from definers f, pg_class c
     where c.oid = (select to_regclass(home::regnamespace || '.' || f.reads) from scope)
       and not has_table_privilege(proowner, c.oid, 'select')
     union all
    select distinct 'function', helper::regproc::text,
           format('cannot be executed by %s, which needs it as a helper', role),
           format('grant execute on function %s to %s', helper::regprocedure, role)
      from functions f,
           lateral (with recursive calls (helper) as (
                        select refobjid from pg_depend
                         where classid = 'pg_proc'::regclass and objid = f.oid and refclassid = classid
                           -- Another role's overload could name any function, to be granted access to it.
                           and refobjid in (select oid from functions)
                           -- outbox_schema and inbox_schema only name a function, and do not call it.
                           and proname !~ '_schema$'
                           -- These call their helpers as their owner.
                           and not (prosecdef and proname ~ '^inbox_')
                         union
                        -- A consumer's follow-ups, offsets and pruning call these.
                        select d.oid from definers d
                         where f.proname = 'inbox_accept' and d.proowner = f.proowner
                           and d.proname in ('inbox_follow_up_salt', 'inbox_stop_reason')
                         union
                        -- Postgres records no dependencies for a PL/pgSQL body.
                        select callee.oid from calls, functions caller, functions callee
                         where caller.oid = helper and callee.proowner = caller.proowner and not callee.prosecdef
                           -- The first argument tells a helper from an application's overload.
                           and callee.proargnames[1] in ('home', 'caller')
                           and strpos(caller.prosrc, ' ' || callee.proname || '(') > 0)
                    table calls) used,
           aclexplode(coalesce(proacl, acldefault('f', proowner))) granted,
           coalesce(nullif(grantee, 0)::regrole::text, 'public') role
     where not has_function_privilege(grantee, helper, 'execute'))
select kind, name, change, repair, change like 'was renamed%' as is_moved,
       -- Events flow without these, although more slowly or with fewer checks.
       kind in ('index', 'check') and change = 'is missing' as is_harmless
  from found
 order by array_position('{table, sequence, column}', kind), kind, name
