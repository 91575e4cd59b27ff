-- Create the functions in the schema of the tables, which need not be the first schema in the search path.
select set_config('brew.callers_path', current_setting('search_path'), true);
select set_config('search_path', relnamespace::regnamespace::text, true) from pg_class where oid = 'outbox'::regclass;

-- Returns the salt that a replay has given to the follow-ups of an event, or null. Only an inbox in the outbox's own
-- schema counts. It may be missing or older, or be installed later.
create or replace function outbox_follow_up_salt_in(home text, consumer text, cause_id text) returns text
language plpgsql set search_path = pg_catalog, pg_temp as $$
begin
    if to_regprocedure(home || '.inbox_follow_up_salt(text, text)') is null then
        return null;
    end if;
    perform set_config('search_path', home || ', pg_temp', true);
    return inbox_follow_up_salt(consumer, cause_id);
end
$$;

-- Returns how often this transaction has called this function with `origin`. The counts are spread over 256 settings,
-- so that a call reads few of them. More settings would slow every later transaction of the session.
create or replace function outbox_number_follow_up_in(home text, origin text) returns integer
language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    setting text := 'brew.follow_ups_' || left(origin, 2);
    counts text := concat(current_setting(setting, true));
    -- A transaction that began before migration 0033 has listed each of its earlier calls here.
    listed text := concat(current_setting('brew.follow_ups', true));
    earlier integer := coalesce(nullif(split_part(split_part(counts, origin || '=', 2), ',', 1), '')::integer,
                                (octet_length(listed) - octet_length(replace(listed, origin, ''))) / 32);
begin
    counts := set_config(
        setting, replace(counts, format('%s=%s,', origin, earlier), '') || format('%s=%s,', origin, earlier + 1), true);
    return earlier + 1;
end
$$;

-- Adds a follow-up's cause to its headers, for `brewctl outbox find`, unless that could exceed a size limit.
create or replace function outbox_add_cause_in(home text, consumer text, cause_id text, payload jsonb, headers jsonb)
    returns jsonb
language plpgsql set search_path = pg_catalog, pg_temp as $$
begin
    if octet_length(concat(consumer, cause_id)) > 500 or pg_column_size(headers #> '{}') > 15000
       or octet_length(concat(payload, headers)) > 900000 then
        return headers;
    end if;
    return headers || jsonb_build_object('outbox-cause', jsonb_build_object('consumer', consumer, 'id', cause_id));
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
    -- One cause can have several equal follow-ups.
    number integer := outbox_number_follow_up_in(home, origin);
    salt text := outbox_follow_up_salt_in(home, consumer, cause_id);
    new_id bigint;
begin
    if (consumer <> '' and cause_id <> '') is not true then
        raise exception using errcode = 'invalid_parameter_value',
            message = 'outbox_follow_up: consumer and cause_id must not be null or empty';
    end if;
    headers := coalesce(nullif(headers, 'null'), '{}');
    perform outbox_check_event('outbox_follow_up'::text, aggregate_id, topic, payload, event_type, headers);
    headers := outbox_add_cause_in(home, consumer, cause_id, payload, headers);
    perform outbox_lock_aggregate_in(home, aggregate_id), pg_current_xact_id();
    insert into outbox (aggregate_id, topic, payload, event_type, headers, event_id)
    values (aggregate_id, topic, payload, nullif(event_type, ''), headers,
            left(encode(sha256(convert_to(concat(origin, number, ' ' || salt), 'UTF8')), 'hex'), 32)::uuid)
    returning id into new_id;
    return new_id;
end
$$;

create or replace function outbox_schedule_follow_up_in(
    home text, consumer text, cause_id text, timer_key text, due_at timestamptz, aggregate_id text, topic text,
    payload jsonb, event_type text, headers jsonb
) returns uuid language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    path text := set_config('search_path', home || ', pg_temp', true);
    salt text := outbox_follow_up_salt_in(home, consumer, cause_id);
    -- This formula is a stored format. A replay after an upgrade must derive the same ids.
    new_id uuid := left(encode(sha256(convert_to(
        concat(jsonb_build_array(consumer, cause_id, timer_key, aggregate_id, topic)::text, salt), 'UTF8')),
        'hex'), 32)::uuid;
begin
    if (consumer <> '' and cause_id <> '') is not true then
        raise invalid_parameter_value using
            message = 'outbox_schedule_follow_up: consumer and cause_id must not be null or empty';
    end if;
    perform outbox_schedule_in(home, timer_key, due_at, aggregate_id, topic, payload, event_type, headers);

    -- Writers have no UPDATE privilege, so replace the row to set its event id.
    perform outbox_cancel_in(home, timer_key);
    insert into outbox_timers (key, due_at, aggregate_id, topic, payload, event_type, headers, event_id)
    values (timer_key, due_at, aggregate_id, topic, payload, nullif(event_type, ''),
            outbox_add_cause_in(home, consumer, cause_id, payload, coalesce(nullif(headers, 'null'), '{}')), new_id);
    return new_id;
end
$$;

-- A role with its own grant on a follow-up keeps working if EXECUTE is later revoked from PUBLIC.
do $$
declare
    grantee text;
begin
    for grantee in
        select 'public'
         union
        select acl.grantee::regrole::text from pg_proc, aclexplode(proacl) acl
         where pronamespace = outbox_schema()::regnamespace and proname ~ '^outbox_(schedule_|)follow_up$'
           and acl.grantee not in (0, proowner)
    loop
        execute format('grant execute on function outbox_follow_up_salt_in, outbox_number_follow_up_in, '
                       'outbox_add_cause_in to %s', grantee);
    end loop;
end
$$;

select set_config('search_path', current_setting('brew.callers_path'), true);
