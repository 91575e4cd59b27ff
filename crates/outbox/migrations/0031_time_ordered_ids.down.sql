-- Replace the function in the schema of the tables, which need not be the first schema in the search path.
select set_config('brew.callers_path', current_setting('search_path'), true);
select set_config('search_path', relnamespace::regnamespace::text, true) from pg_class where oid = 'outbox'::regclass;

alter table only outbox alter event_id set default gen_random_uuid();
alter table outbox_default alter event_id set default gen_random_uuid();

create or replace function outbox_schedule_in(
    home text, timer_key text, due_at timestamptz, aggregate_id text, topic text, payload jsonb, event_type text,
    headers jsonb
) returns uuid language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    path text := set_config('search_path', home || ', pg_temp', true);
    new_id uuid := gen_random_uuid();
begin
    if (length(timer_key) between 1 and 255) is not true then
        raise check_violation using message = 'outbox_schedule: key must have 1 to 255 characters';
    elsif isfinite(due_at) is not true then
        raise check_violation using message = 'outbox_schedule: due_at must be a finite time';
    end if;
    headers := coalesce(nullif(headers, 'null'), '{}');
    perform outbox_check_event('outbox_schedule'::text, aggregate_id, topic, payload, event_type, headers);
    perform outbox_lock_aggregate_in(home, aggregate_id);
    for attempt in 1..100 loop
        insert into outbox_timers (key, due_at, aggregate_id, topic, payload, event_type, headers, event_id)
        values (timer_key, due_at, aggregate_id, topic, payload, nullif(event_type, ''), headers, new_id)
            on conflict on constraint outbox_timers_pkey do nothing;
        if found then
            -- Publishers watch this sequence, so they notice a timer that is due before the others.
            perform nextval((home || '.outbox_id_seq')::regclass);
            return new_id;
        end if;
        perform outbox_cancel_in(home, timer_key);
    end loop;
    raise serialization_failure using message = 'outbox_schedule: the timer keeps changing, or cannot be replaced';
end
$$;

select set_config('search_path', current_setting('brew.callers_path'), true);
