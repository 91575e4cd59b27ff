-- Transfers ownership of the outbox tables to the outbox role, and grants DML privileges to the service role. The
-- settings `brew.outbox_role` and `brew.service_role` name these roles. Run this script after the migrations, as the
-- role that ran them.
-- docs/shop/security.md lists the resulting privileges.
--
-- The script blocks readers and writers only while it changes a table's owner. A repeated run changes no owner, so it
-- blocks nothing. If a table stays locked, the script fails with lock_not_available, changes nothing and can be
-- retried.
do $$
declare
    service regrole := quote_ident(current_setting('brew.service_role'))::regrole;
    outbox_role regrole := quote_ident(current_setting('brew.outbox_role'))::regrole;
    migrator regrole := quote_ident(current_user)::regrole;
    home regnamespace := (select relnamespace from pg_class where oid = 'outbox'::regclass);
    owns_database boolean := (select pg_has_role(datdba, 'usage') from pg_database where datname = current_database());
    outbox_names constant text := '^outbox($|_(?!migrations$))';
    writers oid[];
    schedulers oid[];
    item record;
begin
    -- Take the same advisory lock as the migrations, because concurrent GRANTs on one object would fail.
    perform pg_advisory_xact_lock(4711001);
    -- This timeout is well below the default deadlock_timeout of one second. In a deadlock with a service's
    -- transaction, this script therefore fails before Postgres would abort the service's transaction.
    set local lock_timeout = '250ms';

    if pg_has_role(service, migrator, 'member') or pg_has_role(service, outbox_role, 'member')
       or pg_has_role(outbox_role, migrator, 'member') or pg_has_role(outbox_role, service, 'member') then
        raise exception 'the service role % and the outbox role % must be separate from each other and from the owner %',
            service, outbox_role, migrator;
    end if;
    if not pg_has_role(outbox_role, 'usage') then
        raise exception '% must be a member of %', migrator, outbox_role;
    end if;
    if exists (select from pg_class where relnamespace = home and relowner = service) then
        raise exception '% still owns tables; run deploy/postgres/production/upgrade.sql', service;
    end if;

    -- 1. Transfer the outbox. Postgres lets only a table's owner attach and drop partitions.
    execute format('grant usage on schema %s to %s', home, service);
    execute format('grant usage, create on schema %s to %s', home, outbox_role);
    for item in
        select oid::regclass as name, relowner::regrole as owner
          from pg_class
         where relnamespace = home and relname ~ outbox_names and relkind in ('r', 'p') and relowner <> outbox_role
         -- Avoid deadlocks by locking the tables in the same order as a publisher: outbox_shard, then outbox, then its
         -- partitions.
         order by relname <> 'outbox_shard', relname
    loop
        if not pg_has_role(item.owner, 'usage') then
            raise exception '% belongs to %; as that role, run ALTER TABLE % OWNER TO %',
                item.name, item.owner, item.name, outbox_role;
        end if;
        execute format('alter table %s owner to %s', item.name, outbox_role);
    end loop;
    -- Transfer the SECURITY DEFINER functions too. They run with their owner's rights. Without the transfer, they would
    -- read the outbox role's tables with the rights of the database's owner.
    for item in
        select oid::regprocedure as name
          from pg_proc
         where pronamespace = home and proname ~ outbox_names and prosecdef and proowner <> outbox_role
    loop
        execute format('alter function %s owner to %s', item.name, outbox_role);
    end loop;

    -- 2. Revoke access to the outbox from PUBLIC and from the roles that receive default privileges. If an operator has
    -- explicitly granted access to a writer, that writer must still be able to insert. Such a writer is recognised by
    -- its column grant `select (id)` (see docs/operations/privileges.md). That grant must be explicit, because default
    -- privileges never apply to a single column.
    writers := array(
        select acl.grantee
          from pg_attribute, aclexplode(attacl) acl
         where attrelid = 'outbox'::regclass and attname = 'id' and acl.privilege_type = 'SELECT' and acl.grantee <> 0
           and has_any_column_privilege(acl.grantee, attrelid, 'insert'));
    schedulers := array(
        select acl.grantee from pg_attribute, aclexplode(attacl) acl
         where attrelid = to_regclass('outbox_timers') and attname = 'key' and acl.grantee = any (writers)
           and has_table_privilege(acl.grantee, attrelid, 'insert'));
    for item in
        select distinct c.oid::regclass as name, coalesce(nullif(acl.grantee, 0)::regrole::text, 'public') as grantee
          from pg_class c, aclexplode(c.relacl) acl
         where c.relnamespace = home and c.relname ~ outbox_names and c.relowner = outbox_role
           and acl.grantee <> outbox_role
           and (acl.grantee = 0 or acl.grantee in (
                   select (aclexplode(defaclacl)).grantee
                     from pg_default_acl
                    where defaclnamespace in (0, home) and defaclobjtype in ('r', 'S')))
    loop
        execute format('revoke all on %s from %s cascade', item.name, item.grantee);
    end loop;
    for item in
        select writer::regrole from unnest(writers) writer where not has_any_column_privilege(writer, 'outbox', 'insert')
            or not has_sequence_privilege(writer, 'outbox_id_seq', 'usage')
    loop
        execute format('grant insert, select (id) on outbox to %s', item.writer);
        execute format('grant usage on sequence outbox_id_seq to %s', item.writer);
    end loop;
    for item in select writer::regrole from unnest(schedulers) writer loop
        continue when has_table_privilege(item.writer, 'outbox_timers', 'insert');
        execute format('grant select (key, aggregate_id), insert, delete on outbox_timers to %s', item.writer);
        execute format('grant usage on sequence outbox_id_seq to %s', item.writer);
    end loop;
    -- Revoke the default privileges that apply when the outbox role creates a table. These privileges would give other
    -- roles access to every future partition.
    for item in
        select distinct case when defaclnamespace <> 0 then format('in schema %s', home) end as scope,
               coalesce(nullif(acl.grantee, 0)::regrole::text, 'public') as grantee
          from pg_default_acl, aclexplode(defaclacl) acl
         where defaclrole = outbox_role and defaclnamespace in (0, home) and defaclobjtype = 'r'
           and acl.grantee <> outbox_role
    loop
        execute format('alter default privileges for role %s %s revoke all on tables from %s',
                       outbox_role, item.scope, item.grantee);
    end loop;

    -- 3. Grant what is missing. Partitions need no grants, because the service reaches them through the parent table.
    for item in
        with wanted as (
            select oid, relacl, service as grantee, case
                       when relname in ('seaql_migrations', 'outbox_migrations') then '{SELECT}'
                       when relname in ('outbox', 'dead_letter_decisions', 'inbox_decisions', 'operator_actions')
                           then '{SELECT, INSERT}'
                       -- The service reads these tables to check whether its rows are waiting for a publisher.
                       when relname in ('outbox_bound', 'outbox_recalled', 'outbox_blocked', 'outbox_control',
                                        'outbox_replicas', 'outbox_topics') then '{SELECT}'
                       when relname ~ outbox_names and relname <> 'outbox_id_seq' then '{}'
                       -- After a database restore, the service may advance `outbox_id_seq` with setval, which needs
                       -- UPDATE.
                       when relkind = 'S' then '{USAGE, SELECT, UPDATE}'
                       else '{SELECT, INSERT, UPDATE, DELETE}'
                   end::text[] as privileges
              from pg_class
             where relnamespace = home and relkind in ('r', 'p', 'S') and pg_has_role(relowner, 'usage')
             union all
            select oid, relacl, outbox_role, '{SELECT}'
              from pg_class
             where relnamespace = home and relname in ('seaql_migrations', 'outbox_migrations'))
        select oid::regclass as name, grantee, array_to_string(privileges, ', ') as privileges
          from wanted
         where not privileges <@ array(select privilege_type from aclexplode(relacl) acl where acl.grantee = wanted.grantee)
    loop
        execute format('grant %s on %s to %s', item.privileges, item.name, item.grantee);
    end loop;

    -- Grant EXECUTE on the outbox functions explicitly, because this database may not grant it to PUBLIC.
    for item in
        select p.oid::regprocedure as name, grantee
          from pg_proc p
          join (values ('outbox_append', service), ('outbox_append_bytes', service), ('outbox_binary_enabled', service),
                       ('outbox_lock_all_aggregates', service), ('outbox_source_name', outbox_role),
                       ('outbox_set_source', outbox_role), ('outbox_check_size', outbox_role))
               wanted (name, grantee) on wanted.name = p.proname
         where pronamespace = home and not has_function_privilege(grantee, p.oid, 'execute')
    loop
        execute format('grant execute on function %s to %s', item.name, item.grantee);
    end loop;

    if not owns_database then
        return;
    end if;

    -- 4. Create the publication for CDC, as src/cdc/setup.rs would. The outbox role cannot create it, because that role
    --    lacks CREATE on the database. A publication without a slot retains no WAL.
    if not exists (select from pg_publication where pubname = 'brew_outbox') then
        create publication brew_outbox for table outbox with (publish = 'insert', publish_via_partition_root = true);
    end if;
    if exists (select from pg_publication
                where pubname = 'brew_outbox' and pubowner <> outbox_role and pg_has_role(pubowner, 'usage')) then
        -- The new owner needs CREATE during the transfer only.
        execute format('grant create on database %I to %s', current_database(), outbox_role);
        execute format('alter publication brew_outbox owner to %s', outbox_role);
        execute format('revoke create on database %I from %s', current_database(), outbox_role);
    end if;

    -- 5. Revoke access to the service's own database from PUBLIC. Roles with a grant on one of its tables can still
    --    connect. If the database is not named after the service role, other applications may share it, so PUBLIC keeps
    --    its access.
    execute format('grant connect on database %I to %s, %s', current_database(), service, outbox_role);
    if current_database() = current_setting('brew.service_role')
       and has_database_privilege('public', current_database(), 'connect') then
        for item in
            select acl.grantee::regrole from pg_class, aclexplode(relacl) acl where relnamespace = home and acl.grantee <> 0
             union
            select unnest(writers)::regrole
        loop
            execute format('grant connect on database %I to %s', current_database(), item.grantee);
        end loop;
        execute format('revoke all on database %I from public', current_database());
    end if;
end
$$;
