-- The body of a bridge's `_map` function, which converts a row of the application's table to an outbox row. It returns
-- no row unless the source row is pending. src/bridge/script.rs fills in the placeholders, which are in braces.
--
-- Every variable's name starts with `brew_`. Without the prefix, a variable could have the same name as a mapped
-- column. If that column were dropped, the mapping would silently read the variable instead.
declare
    brew_id text;
    brew_payload_type regtype;
    brew_text text;
    brew_bytes bytea;
    brew_cause text;
    brew_part_length integer;
begin
    -- The exception handler makes this block a subtransaction. That is cheap here, because the block writes nothing and
    -- so needs no transaction id.
    begin
        select ({key})::text, ({topic})::text, ({id})::text, nullif(({event_type})::text, ''), ({headers})::jsonb,
               pg_typeof(brew_value),
               case when pg_typeof(brew_value) = 'jsonb'::regtype then to_jsonb(brew_value) end,
               case when pg_typeof(brew_value) <> 'jsonb'::regtype then brew_value::text end
          into brew_key, brew_topic, brew_id, brew_event_type, brew_headers, brew_payload_type, brew_payload, brew_text
          from (select (brew_row).*) as {alias},
               -- `coalesce` converts a domain to its base type.
               lateral (select coalesce(({payload}), null) as brew_value offset 0) as brew_mapped
         -- The regclass constant makes every session plan this query again after the table is altered. A stale plan
         -- would read a dropped column as null.
         where ({pending}) and {table_literal}::regclass is not null;
        if not found then
            return;
        end if;

        brew_headers := coalesce(nullif(brew_headers, 'null'), '{{}}');
        brew_cause := case
            when brew_key is null then 'the key is null'
            when brew_topic is null then 'the topic is null'
            when length(brew_topic) not between 1 and 249 or brew_topic ~ '[^a-zA-Z0-9._-]' or brew_topic in ('.', '..')
                then format('"%s" is not a valid topic name', brew_topic)
            when octet_length(concat(brew_key, brew_event_type)) > 2000 then 'the key and the type exceed 2000 bytes'
            when jsonb_typeof(brew_headers) <> 'object' then 'the headers are not a JSON object'
        end;
        if brew_cause is not null then
            raise exception '%', brew_cause;
        end if;

        brew_headers := brew_headers
            - '{{outbox-binary-content-type, outbox-tombstone, outbox-bridge, outbox-bridge-error}}'::text[];
        if brew_id is not null then
            brew_headers := brew_headers || jsonb_build_object('id', brew_id);
        end if;
        -- Only a UUID becomes the event id. Any other id may repeat, and consumers would then skip a new event.
        brew_event_id := case when brew_id ~ '^[0-9a-fA-F]{{8}}(?:-[0-9a-fA-F]{{4}}){{3}}-[0-9a-fA-F]{{12}}$'
                              then brew_id::uuid else gen_random_uuid() end;

        -- Store a non-jsonb payload in the same format as outbox_append_bytes. A null payload becomes a tombstone.
        if brew_payload is null then
            if not {schema}.outbox_binary_enabled() then
                raise exception 'a null or non-jsonb payload needs `brewctl outbox enable-binary`';
            end if;
            brew_bytes := case when brew_payload_type = 'bytea'::regtype then brew_text::bytea
                               else convert_to(brew_text, 'UTF8') end;
            brew_payload := coalesce(to_jsonb(replace(encode(brew_bytes, 'base64'), chr(10), '')), 'null');
            brew_headers := brew_headers || jsonb_build_object('outbox-binary-content-type', coalesce(
                brew_headers ->> 'content-type',
                case when brew_payload_type in ('json'::regtype, 'jsonb'::regtype) then 'application/json'
                     when brew_payload_type = 'bytea'::regtype then 'application/octet-stream'
                     else 'text/plain; charset=utf-8' end));
        end if;
    exception when others then
        -- The mapping failed, so append the source row with an invalid topic. When a publisher reaches the row, it
        -- parks the row for an operator, like any row that it cannot send.
        brew_headers := jsonb_build_object(
            'outbox-bridge', '{name}',
            'outbox-bridge-error', format('the bridge of %s cannot map a row: %s', {table_literal}, left(sqlerrm, 500)));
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

    if octet_length(brew_bytes) > 700000 then
        raise exception using errcode = 'check_violation', message = format(
            'the event with the key "%s" in %s has %s bytes, but Brew''s outbox accepts at most 700000',
            brew_key, {table_literal}, octet_length(brew_bytes));
    end if;
    return next;
end
