-- The body of a bridge's `_trial` function, which exists only in a transaction that is rolled back. It runs the mapping
-- as the table's owner, and returns the Kafka records of the first `brew_limit` pending rows.
declare
    brew_trigger text;
    brew_still_pending boolean;
begin
{check_caller}
    -- Try --done on a row of nulls in a copy of the table, because the table itself may have no pending row. The
    -- table's triggers then run with this function's search_path, as they will for every new row.
    if {has_done} and has_database_privilege(current_database(), 'temp') then
        create temporary table brew_trial as select (null::{table}).*;
        for brew_trigger in
            select overlay(definition placing ' ON pg_temp.brew_trial ' from strpos(definition, target)
                for length(target))
              from pg_trigger, pg_get_triggerdef(oid) as definition, format(' ON %s ', tgrelid::regclass) as target
             where tgrelid = {table_literal}::regclass and not tgisinternal and tgenabled in ('O', 'A')
               and not tgdeferrable and has_function_privilege(tgfoid, 'execute')
        loop
            execute brew_trigger;
        end loop;
        begin
            {done};
        exception
            when undefined_table or undefined_function or undefined_object or insufficient_privilege then
                -- A missing name with a dot is no fault of the search path. It can be a setting, or derive from the
                -- copy.
                if sqlerrm !~ '[.]|brew_trial' then
                    raise exception '--done fails in a trigger of %: %', {table_literal}, sqlerrm
                        using hint = '--done runs as the table''s owner, without a search_path. Qualify the name in that '
                                     'trigger''s function, or run ALTER FUNCTION ... SET search_path for it.';
                end if;
            -- The nulls can cause any other error.
            when others then
                null;
        end;
    end if;

    return query
    select brew_topic, brew_key,
           ((brew_headers - 'outbox-binary-content-type') || jsonb_build_object('event-type', brew_event_type))::text,
           substr(case when brew_headers ? 'outbox-binary-content-type' then decode(brew_payload #>> '{{}}', 'base64')
                       else convert_to(brew_payload::text, 'UTF8') end, 1, 1000)
      from (select {alias}.*::{table} as brew_source from {table} as {alias}
             where ({pending}) order by {order_by} limit brew_limit) as brew_first,
           {function}_event(brew_source, {schema_literal});
end
