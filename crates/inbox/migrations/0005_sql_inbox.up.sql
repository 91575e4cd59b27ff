-- The inbox for consumers in any language. These functions identify an event by one text id. They store it in
-- processed_outbox_ids as a UUID, with the outbox id 0 and an empty source.
-- The inserts name the primary key, so that they fail while it is missing, as it is during pg_restore.

-- Returns the UUID that is stored for an event id: the id itself, or else the first half of its SHA-256.
-- One regular expression for the whole UUID would take three times as long as these three conditions.
create or replace function inbox_event_uuid(event_id text) returns uuid language sql stable as $$
    select case
        when event_id like '________-____-____-____-____________'
             and event_id !~ '[^0-9a-fA-F-]' and length(replace(event_id, '-', '')) = 32 then event_id::uuid
        else encode(substr(sha256(convert_to(event_id, 'UTF8')), 1, 16), 'hex')::uuid
    end
$$;

-- Records events as processed by `consumer`, and returns the ids of the new ones, once each and in the given order.
-- The caller must apply those events in the same transaction.
create or replace function inbox_accept_batch(consumer text, event_ids text[]) returns setof text
language plpgsql set plan_cache_mode = force_generic_plan as $$
declare
    new_uuids uuid[];
begin
    if coalesce(consumer, '') = '' or event_ids is null
       or '' = any (event_ids) or array_position(event_ids, null) is not null then
        raise exception using errcode = 'invalid_parameter_value',
            message = 'inbox_accept_batch: consumer and event_ids must not be or contain null or an empty string';
    end if;
    -- Insert the ids in sorted order, so that two batches cannot deadlock.
    with inserted as (
        insert into processed_outbox_ids as p (outbox_id, source, event_id, consumer)
        select 0, '', inbox_event_uuid(id) as uuid, inbox_accept_batch.consumer from unnest(event_ids) as id order by uuid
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

-- Records an event as processed by `consumer`, and returns whether it is new. If so, the caller must apply it in the
-- same transaction. A concurrent call for the same event waits until that transaction ends.
create or replace function inbox_accept(consumer text, event_id text) returns boolean language plpgsql as $$
begin
    if coalesce(consumer, '') = '' or coalesce(event_id, '') = '' then
        raise exception using errcode = 'invalid_parameter_value', message = format(
            'inbox_accept: %s must not be null or empty', case when consumer <> '' then 'event_id' else 'consumer' end);
    end if;
    insert into processed_outbox_ids (outbox_id, source, event_id, consumer)
    values (0, '', inbox_event_uuid(inbox_accept.event_id), inbox_accept.consumer)
        on conflict on constraint processed_outbox_ids_pkey do nothing;
    return found;
end
$$;

-- Deletes up to `max_rows` of the ids that `consumer` accepted more than `older_than` ago, and returns their number.
create or replace function inbox_prune(consumer text, older_than interval, max_rows integer default 10000)
returns bigint language plpgsql as $$
declare
    deleted bigint;
begin
    if (consumer <> '' and older_than > '0' and max_rows > 0) is not true then
        raise exception using errcode = 'invalid_parameter_value',
            message = 'inbox_prune: consumer must not be empty, and older_than and max_rows must be positive';
    end if;
    delete from processed_outbox_ids
     where ctid = any (array(
               select p.ctid from processed_outbox_ids p
                where p.consumer = inbox_prune.consumer and p.processed_at < now() - older_than
                order by p.processed_at limit max_rows
                  for update skip locked));
    get diagnostics deleted = row_count;
    return deleted;
end
$$;

-- Pin the search path, so that the functions use this schema's inbox whatever the caller's path is.
do $$
declare
    home regnamespace := (select relnamespace from pg_class where oid = 'processed_outbox_ids'::regclass);
    name text;
begin
    foreach name in array '{inbox_accept, inbox_accept_batch, inbox_prune}'::text[] loop
        execute format('alter function %s set search_path = %s, %I, pg_temp', name, home, current_schema);
    end loop;
end
$$;
