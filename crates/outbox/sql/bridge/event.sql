-- The body of a bridge's `_event` function, which converts a row of the application's table to an outbox row. It
-- returns no row unless the source row is pending. It runs with the privileges and settings of the function that calls
-- it. src/bridge/script.rs fills in the placeholders, which are in braces.
--
-- Every variable's name starts with `brew_`. Without the prefix, a variable could have the same name as a mapped
-- column. If that column were dropped, the mapping would silently read the variable instead.
declare
    {map_variables}
    brew_is_pending boolean;
    brew_part_length integer;
begin
    begin
{map}
        -- These are the limits of outbox_append_bytes and outbox_check_size, which would fail the writer.
        if octet_length(brew_bytes) > 700000 then
            raise exception 'the event has % bytes, but the outbox accepts at most 700000', octet_length(brew_bytes);
        end if;
        brew_text := concat(brew_payload, brew_headers);
        if octet_length(brew_text) > 6000000
           or least(octet_length(brew_text), pg_column_size(brew_payload #> '{{}}') + pg_column_size(brew_headers)) > 966384
        then
            raise exception 'the event has % bytes, but the outbox accepts at most 966384', octet_length(brew_text);
        end if;
    exception when others then
        -- The mapping can fail before it has evaluated --pending, as it does after the table was renamed.
        brew_cause := sqlerrm;
        begin
            execute {pending_query} into brew_is_pending using brew_row;
        exception when others then
            null;
        end;
        if not brew_is_pending then
            return;
        end if;
        -- The mapping failed, so append the source row with an invalid topic. When a publisher reaches the row, it
        -- parks the row for an operator, like any row that it cannot send.
        brew_headers := jsonb_build_object(
            'outbox-bridge', '{name}',
            'outbox-bridge-error',
                format('the bridge of %s cannot map a row: %s', {table_literal}, left(brew_cause, 500)));
        brew_topic := '(unmapped)';
        brew_event_type := null;
        -- Keep the key if it can be computed, so that the aggregate's later events wait behind this one.
        begin
            execute {key_query} into brew_key using brew_row;
        exception when others then
            brew_key := null;
        end;
        if brew_key is null or octet_length(brew_key) > 2000 then
            brew_key := 'unmapped-' || gen_random_uuid();
        end if;
        -- Store the row's JSON as a string, because jsonb would change the bytes of a json column. A row that exceeds
        -- the size limit is split over several events. The part length allows for four bytes per character.
        brew_text := to_json(brew_row);
        brew_part_length := case when octet_length(brew_text) > 950000 then 950000 / 4 else 950000 end;
        for brew_start in 1..length(brew_text) by brew_part_length loop
            brew_payload := to_jsonb(substr(brew_text, brew_start, brew_part_length));
            brew_event_id := gen_random_uuid();
            return next;
        end loop;
        return;
    end;

    if brew_topic is not null then
        return next;
    end if;
end
