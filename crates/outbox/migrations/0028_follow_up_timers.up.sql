-- Create the functions in the schema of the tables, which need not be the first schema in the search path.
select set_config('brew.callers_path', current_setting('search_path'), true);
select set_config('search_path', relnamespace::regnamespace::text, true) from pg_class where oid = 'outbox'::regclass;

create or replace function outbox_schedule_follow_up_in(
    home text, consumer text, cause_id text, timer_key text, due_at timestamptz, aggregate_id text, topic text,
    payload jsonb, event_type text, headers jsonb
) returns uuid language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    path text := set_config('search_path', home || ', pg_temp', true);
    -- This formula is a stored format. A replay after an upgrade must derive the same ids.
    new_id uuid := left(encode(sha256(convert_to(
        jsonb_build_array(consumer, cause_id, timer_key, aggregate_id, topic)::text, 'UTF8')), 'hex'), 32)::uuid;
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
            coalesce(nullif(headers, 'null'), '{}'), new_id);
    return new_id;
end
$$;

-- Schedules an event that `consumer` writes because of the event `cause_id`. The new event's id derives from that
-- cause, so a replay after a restore produces a duplicate, which the next consumer skips.
create or replace function outbox_schedule_follow_up(
    consumer text,
    cause_id text,
    key text,
    due_at timestamptz,
    aggregate_id text,
    topic text,
    payload jsonb,
    event_type text default null,
    headers jsonb default '{}'
) returns uuid language sql
return outbox_schedule_follow_up_in(
    outbox_schema(), consumer, cause_id, key, due_at, aggregate_id, topic, payload, event_type, headers);

grant execute on function outbox_schedule_follow_up_in to public;

select set_config('search_path', current_setting('brew.callers_path'), true);
