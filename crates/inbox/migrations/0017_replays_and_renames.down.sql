-- Create everything in the schema of the inbox, which need not be the first schema in the search path.
select set_config('brew.callers_path', current_setting('search_path'), true);
select set_config('search_path', relnamespace::regnamespace::text, true) from pg_class
    where oid = 'processed_outbox_ids'::regclass;

create or replace function inbox_accept_in(home text, consumer text, event_id text) returns boolean
language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    path text := set_config('search_path', home || ', pg_temp', true);
begin
    if coalesce(consumer, '') = '' or coalesce(event_id, '') = '' then
        raise exception using errcode = 'invalid_parameter_value', message = format(
            'inbox_accept: %s must not be null or empty', case when consumer <> '' then 'event_id' else 'consumer' end);
    end if;
    insert into processed_outbox_ids (outbox_id, source, event_id, consumer)
    values (0, '', inbox_event_uuid(inbox_accept_in.event_id), inbox_accept_in.consumer)
        on conflict on constraint processed_outbox_ids_pkey do nothing;
    return found;
end
$$;

create or replace function inbox_accept_batch_in(home text, consumer text, event_ids text[]) returns setof text
language plpgsql set search_path = pg_catalog, pg_temp set plan_cache_mode = force_generic_plan as $$
declare
    new_uuids uuid[];
    path text := set_config('search_path', home || ', pg_temp', true);
begin
    if coalesce(consumer, '') = '' or event_ids is null
       or '' = any (event_ids) or array_position(event_ids, null) is not null then
        raise exception using errcode = 'invalid_parameter_value',
            message = 'inbox_accept_batch: consumer and event_ids must not be or contain null or an empty string';
    end if;
    -- Insert the ids in sorted order, so that two batches cannot deadlock.
    with inserted as (
        insert into processed_outbox_ids as p (outbox_id, source, event_id, consumer)
        select 0, '', inbox_event_uuid(id) as uuid, inbox_accept_batch_in.consumer
          from unnest(event_ids) as id order by uuid
            on conflict on constraint processed_outbox_ids_pkey do nothing
        returning p.event_id)
    select array_agg(event_id) into new_uuids from inserted;

    if cardinality(new_uuids) = cardinality(event_ids) then
        return query select unnest(event_ids);
    else
        return query
        select (array_agg(id order by position))[1]
          from unnest(event_ids) with ordinality as given (id, position)
         where inbox_event_uuid(id) in (select unnest(new_uuids))
         group by inbox_event_uuid(id) order by min(position);
    end if;
end
$$;

create or replace function inbox_prune_in(home text, consumer text, older_than interval, max_rows integer)
    returns bigint
language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    deleted bigint;
    waiting uuid[];
    path text := set_config('search_path', home || ', pg_temp', true);
begin
    if (consumer <> '' and older_than > '0' and max_rows > 0) is not true then
        raise exception using errcode = 'invalid_parameter_value',
            message = 'inbox_prune: consumer must not be empty, and older_than and max_rows must be positive';
    end if;
    if older_than < interval '1 day' then
        raise exception using errcode = 'invalid_parameter_value',
            message = format('inbox_prune: older_than is %s, but it must be at least a day', older_than),
            detail = 'A redelivered event would be applied again.',
            hint = 'A number without a unit means seconds. Write ''29 days''.';
    end if;
    -- A consumer with its own Kafka client has no waiting events, and needs no grant on their table.
    if has_column_privilege('inbox_waiting', 'event_id', 'select') then
        waiting := array(select w.event_id from inbox_waiting w
                           join processed_outbox_ids p using (consumer, event_id)
                          where (p.outbox_id, p.source, w.consumer) = (0, '', inbox_prune_in.consumer));
    end if;
    delete from processed_outbox_ids
     where ctid = any (array(
               select p.ctid from processed_outbox_ids p
                where p.consumer = inbox_prune_in.consumer and p.processed_at < now() - older_than
                  and p.event_id not in (select unnest(waiting))
                order by p.processed_at limit max_rows
                  for update skip locked));
    get diagnostics deleted = row_count;
    return deleted;
end
$$;

drop function inbox_is_replay, inbox_follow_up_salt, inbox_stop_reason, inbox_awaiting_replay, inbox_may_have_rows_in,
    inbox_find_replay_in, inbox_stop_reason_in, inbox_awaiting_replay_in, inbox_prune_replayed_in;
drop table inbox_replays, inbox_replayed, inbox_renames;

select set_config('search_path', current_setting('brew.callers_path'), true);
