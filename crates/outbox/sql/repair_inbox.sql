
-- Restores the objects that another tool has removed from an inbox or changed, by running its migrations again. An
-- emptied inbox cannot be detected. src/install/repair.rs replaces the placeholders that start with a colon.
declare
    expected constant text := :expected;
    drift record;
    elsewhere regclass;
    is_damaged boolean := false;
    path_before text := current_setting('search_path');
begin
    for drift in execute compare_sql using expected, applied loop
        -- A missing grant or a wrong owner needs only its statement, and no lock on the tables.
        if drift.kind = 'function' and drift.repair <> '' then
            execute drift.repair;
            continue;
        end if;
        is_damaged := is_damaged or drift.repair is not null;
        if drift.is_moved then
            execute drift.repair;
        end if;
    end loop;
    if is_damaged then
        perform set_config('search_path', coalesce(
            (select relnamespace from pg_class where oid = to_regclass('processed_outbox_ids')),
            (select pronamespace from pg_proc where oid = to_regproc('inbox_accept')),
            quote_ident(current_schema)::regnamespace)::regnamespace::text, true);
        -- An empty table would let the consumer apply events again.
        select oid into elsewhere from pg_class c
         where to_regclass('processed_outbox_ids') is null and relname = 'processed_outbox_ids'
           and not exists (select from pg_proc where proname = 'inbox_accept' and pronamespace = relnamespace);
        if found then
            raise exception 'the inbox''s table seems to have been moved to %', elsewhere
                using hint = 'Move it back with ALTER TABLE ... SET SCHEMA. To start with an empty inbox, rename it.';
        end if;
        execute :schema;
        for drift in execute compare_sql using expected, :migrations loop
            if drift.repair <> '' then
                execute drift.repair;
            end if;
        end loop;
        perform set_config('search_path', path_before, true);
    end if;
end;
