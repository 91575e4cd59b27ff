-- Grants the role `publisher` what publishing needs. If `maintains` is true, the role also gets the table outbox and
-- its partitions, because Postgres lets only a table's owner attach and drop partitions.
-- src/install/privileges.rs declares these two variables and `own_schema`, and replaces the placeholder that starts
-- with a colon.
    callers_path text := current_setting('search_path');
    callers_lock_timeout text := current_setting('lock_timeout');
    home regnamespace;
    statement text;
    part record;
begin
    perform pg_advisory_xact_lock(4711001);
    -- Refresh the catalog cache, as install_prelude.sql explains.
    perform from pg_catalog.pg_class limit 0;
    set local lock_timeout = '2s';
    perform set_config('search_path', quote_ident(own_schema), true) where own_schema is not null;
    home := (select relnamespace from pg_class where oid = 'outbox'::regclass);
    if to_regrole(quote_ident(publisher)) is null then
        raise exception '--publisher-role: the role "%" does not exist', publisher;
    end if;

    for statement in execute :missing_grants using publisher loop
        execute statement;
    end loop;
    if maintains and not has_schema_privilege(publisher, home, 'create') then
        execute format('grant create on schema %s to %I', home, publisher);
    end if;
    for part in
        select relid, relowner::regrole as owner from pg_partition_tree('outbox') join pg_class on oid = relid
         where maintains and not pg_has_role(publisher, relowner, 'usage')
         order by level
    loop
        -- Without this membership, the previous owner could no longer append events or run migrations.
        if not pg_has_role(part.owner, publisher, 'usage') then
            raise exception '--publisher-role: % must own the outbox to maintain its partitions', publisher
                using hint = format('Set upkeep.enabled = false, or first run: grant %I to %s;', publisher, part.owner);
        end if;
        execute format('alter table %s owner to %I', part.relid, publisher);
    end loop;

    -- GRANT only warns if this login may not grant a privilege.
    execute :missing_grants into statement using publisher;
    if statement is not null then
        raise exception '--publisher-role: connect as the owner of the outbox, or run: %', statement;
    end if;
    perform set_config('search_path', callers_path, true), set_config('lock_timeout', callers_lock_timeout, true);
end
