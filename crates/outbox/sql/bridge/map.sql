        -- Converts the source row {row} to the variables of an outbox row. Leaves `brew_topic` null unless the source
        -- row is pending, and raises an error if the row cannot be mapped.
        select ({key})::text, ({topic})::text, ({id})::text, nullif(({event_type})::text, ''), ({headers})::jsonb,
               {payload_columns}
          into brew_key, brew_topic, brew_id, brew_event_type, brew_headers, brew_payload, brew_payload_type, brew_text
          from (select ({row}).*) as {alias}{payload_source}
         -- The regclass constant makes every session plan this query again after the table is altered. A stale plan
         -- would read a dropped column as null.
         where ({pending}) and {table_literal}::regclass is not null;
        -- PL/pgSQL prepares an expression in every transaction that reaches it, so the usual row reaches few.
        if found then
            if (octet_length(brew_key) <= 1000 and (octet_length(brew_event_type) <= 1000) is not false
                and length(brew_topic) between 3 and 249 and brew_topic !~ '[^a-zA-Z0-9._-]') is not true
            then
                brew_cause := case
                    when brew_key is null then 'the key is null'
                    when brew_topic is null then 'the topic is null'
                    when length(brew_topic) not between 1 and 249 or brew_topic ~ '[^a-zA-Z0-9._-]'
                        or brew_topic in ('.', '..')
                        then format('"%s" is not a valid topic name', brew_topic)
                    when octet_length(concat(brew_key, brew_event_type)) > 2000
                        then 'the key and the type exceed 2000 bytes'
                end;
                if brew_cause is not null then
                    raise exception '%', brew_cause;
                end if;
            end if;

            if brew_headers is null then
                brew_headers := case when brew_id is null then '{{}}' else jsonb_build_object('id', brew_id) end;
            elsif jsonb_typeof(brew_headers) in ('object', 'null') then
                brew_headers := coalesce(nullif(brew_headers, 'null'), '{{}}')
                    - '{{outbox-binary-content-type, outbox-tombstone, outbox-bridge, outbox-bridge-error}}'::text[]
                    || case when brew_id is null then '{{}}' else jsonb_build_object('id', brew_id) end;
            else
                raise exception 'the headers are not a JSON object';
            end if;
            -- Only a UUID becomes the event id. Any other id may repeat, and consumers would then skip a new event.
            -- One regular expression for the whole UUID would be slower than these three conditions.
            brew_event_id := case when brew_id like '________-____-____-____-____________'
                and brew_id !~ '[^0-9a-fA-F-]'
                                       and length(replace(brew_id, '-', '')) = 32
                                  then brew_id::uuid else gen_random_uuid() end;

            -- Store a non-jsonb payload in the same format as outbox_append_bytes. A null payload becomes a tombstone.
            if brew_payload is null then
                if not {is_binary} then
                    execute format('select %s.outbox_binary_enabled()', brew_home) into brew_is_enabled;
                    if brew_is_enabled is not true then
                        raise exception 'a null or non-jsonb payload needs `brewctl outbox enable-binary`';
                    end if;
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
        end if;
