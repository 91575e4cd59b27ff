-- Create the functions in the schema of the tables, which need not be the first schema in the search path.
select set_config('brew.callers_path', current_setting('search_path'), true);
select set_config('search_path', relnamespace::regnamespace::text, true) from pg_class where oid = 'outbox'::regclass;

-- Checks an event as outbox_append and the outbox's constraints do. outbox_append has its own copy of these checks and
-- of outbox_lock_aggregate_in, because two more calls would slow every writer.
create or replace function outbox_check_event(
    caller text, aggregate_id text, topic text, payload jsonb, event_type text, headers jsonb
) returns void language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    text_bytes integer := octet_length(concat(payload, headers));
    wrong text := case
        when length(aggregate_id) not between 1 and 255
            then format('aggregate_id must have 1 to 255 characters, and has %s', length(aggregate_id))
        when length(topic) not between 1 and 249 or topic ~ '[^a-zA-Z0-9._-]'
            then format('topic must be 1 to 249 of a-z, A-Z, 0-9, dot, underscore and hyphen, and is "%s"', topic)
        when jsonb_typeof(headers) <> 'object'
            then format('headers must be an object, and are of type %s', jsonb_typeof(headers))
        when pg_column_size(headers) > 16384
            then format('headers must have at most 16384 bytes, and have %s', pg_column_size(headers))
        -- The limit of 2500 bytes also covers the outbox's name.
        when octet_length(concat(aggregate_id, topic, event_type)) > 2437
            then 'aggregate_id, topic and event_type must have at most 2437 bytes together'
        when least(pg_column_size(payload #> '{}') + pg_column_size(headers #> '{}'), text_bytes) > 966384
             or text_bytes > 6000000
            then format('payload and headers must have at most 966384 bytes, and have %s', text_bytes)
    end;
begin
    if wrong is not null then
        raise exception using errcode = 'check_violation', message = caller || ': ' || wrong;
    end if;
    if jsonb_typeof(payload) = 'string' and payload #>> '{}' ~ '^\s*[{[]' then
        raise warning '%: the payload is a string that contains JSON, so it was probably encoded twice', caller;
    end if;
end
$$;

create or replace function outbox_lock_aggregate_in(home text, aggregate_id text) returns void language plpgsql
set search_path = pg_catalog, pg_temp as $$
begin
    perform pg_advisory_xact_lock_shared(4711003, (home || '.outbox')::regclass::oid::int);
    perform pg_advisory_xact_lock(hashtextextended(aggregate_id, 1));
end
$$;

create or replace function outbox_follow_up_in(
    home text, consumer text, cause_id text, aggregate_id text, topic text, payload jsonb, event_type text, headers jsonb
) returns bigint language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    path text := set_config('search_path', home || ', "$user", public, pg_temp', true);
    -- This formula is a stored format. A replay after an upgrade must derive the same ids.
    origin text := left(encode(sha256(convert_to(jsonb_build_array(
        consumer, cause_id, aggregate_id, topic, coalesce(nullif(event_type, ''), payload ->> 'type'))::text, 'UTF8')),
        'hex'), 32);
    -- One cause can have several equal follow-ups. A list that lasts for this transaction numbers them.
    origins text := set_config('brew.follow_ups', concat(current_setting('brew.follow_ups', true), origin), true);
    number integer := (octet_length(origins) - octet_length(replace(origins, origin, ''))) / 32;
    new_id bigint;
begin
    if (consumer <> '' and cause_id <> '') is not true then
        raise exception using errcode = 'invalid_parameter_value',
            message = 'outbox_follow_up: consumer and cause_id must not be null or empty';
    end if;
    headers := coalesce(nullif(headers, 'null'), '{}');
    perform outbox_check_event('outbox_follow_up'::text, aggregate_id, topic, payload, event_type, headers);
    perform outbox_lock_aggregate_in(home, aggregate_id), pg_current_xact_id();
    insert into outbox (aggregate_id, topic, payload, event_type, headers, event_id)
    values (aggregate_id, topic, payload, nullif(event_type, ''), headers,
            left(encode(sha256(convert_to(concat(origin, number), 'UTF8')), 'hex'), 32)::uuid)
    returning id into new_id;
    return new_id;
end
$$;

-- Appends an event that `consumer` writes because of the event `cause_id`. The new event's id derives from that cause,
-- so a replay after a restore produces a duplicate, which the next consumer skips.
create or replace function outbox_follow_up(
    consumer text,
    cause_id text,
    aggregate_id text,
    topic text,
    payload jsonb,
    event_type text default null,
    headers jsonb default '{}'
) returns bigint language sql
return outbox_follow_up_in(outbox_schema(), consumer, cause_id, aggregate_id, topic, payload, event_type, headers);

grant execute on function outbox_check_event, outbox_lock_aggregate_in, outbox_follow_up_in to public;

select set_config('search_path', current_setting('brew.callers_path'), true);
