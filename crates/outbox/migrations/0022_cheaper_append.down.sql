create or replace function outbox_append(
    aggregate_id text,
    topic text,
    payload jsonb,
    event_type text default null,
    headers jsonb default '{}'
) returns bigint language plpgsql as $$
declare
    new_id bigint;
    wrong text := case
        when length(outbox_append.aggregate_id) not between 1 and 255 then
            format('aggregate_id must have 1 to 255 characters, and has %s', length(outbox_append.aggregate_id))
        when length(outbox_append.topic) not between 1 and 249 or outbox_append.topic ~ '[^a-zA-Z0-9._-]' then
            format('topic must be 1 to 249 of a-z, A-Z, 0-9, dot, underscore and hyphen, and is "%s"',
                   outbox_append.topic)
        when jsonb_typeof(outbox_append.headers) not in ('object', 'null') then
            format('headers must be an object, and are of type %s', jsonb_typeof(outbox_append.headers))
        when pg_column_size(outbox_append.headers) > 16384 then
            format('headers must have at most 16384 bytes, and have %s', pg_column_size(outbox_append.headers))
    end;
begin
    if wrong is not null then
        raise exception using errcode = 'check_violation', message = 'outbox_append: ' || wrong;
    end if;
    if jsonb_typeof(outbox_append.payload) = 'string' and outbox_append.payload #>> '{}' ~ '^\s*[{[]' then
        raise warning 'outbox_append: the payload is a string that contains JSON, so it was probably encoded twice';
    end if;
    perform pg_advisory_xact_lock_shared(4711003, 'outbox'::regclass::oid::int);
    perform pg_advisory_xact_lock(hashtextextended(outbox_append.aggregate_id, 1));
    perform pg_current_xact_id();
    insert into outbox (aggregate_id, topic, payload, event_type, headers)
    values (outbox_append.aggregate_id, outbox_append.topic, outbox_append.payload,
            -- Go and several ORMs send '' and JSON null for a missing value.
            nullif(outbox_append.event_type, ''), coalesce(nullif(outbox_append.headers, 'null'), '{}'))
    returning id into new_id;
    return new_id;
end
$$;

do $$
begin
    execute format('alter function outbox_append(text, text, jsonb, text, jsonb) '
                   'set search_path = %s, "$user", public, pg_temp',
                   (select relnamespace::regnamespace from pg_class where oid = 'outbox'::regclass));
end
$$;
