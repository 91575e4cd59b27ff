
-- Restores the objects that another tool has removed from an inbox or changed, by running its migrations again. An
-- emptied inbox cannot be detected. src/install/repair.rs replaces the placeholders that start with a colon.
declare
    expected constant text := :expected;
    drift record;
    is_damaged boolean := false;
    path_before text := current_setting('search_path');
begin
    for drift in execute compare_sql using expected, applied loop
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
        execute :schema;
        for drift in execute compare_sql using expected, :migrations loop
            if drift.repair <> '' then
                execute drift.repair;
            end if;
        end loop;
        perform set_config('search_path', path_before, true);
    end if;
end;
