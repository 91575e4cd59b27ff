-- Create everything in the schema of the inbox, which need not be the first schema in the search path.
select set_config('brew.callers_path', current_setting('search_path'), true);
select set_config('search_path', relnamespace::regnamespace::text, true) from pg_class
    where oid = 'processed_outbox_ids'::regclass;

-- The runs of `brewctl inbox replay`. docs/design/replay.md has the rules.
create table inbox_replays (
    id             bigint      not null generated always as identity,
    consumer       text        not null,
    -- The options that select the events, as canonical shell arguments. Equal text means the same replay.
    arguments      text        not null,
    -- Null unless the replayed events' follow-ups get new ids.
    follow_up_salt text,
    -- The number of replayed events, once the replay is finished.
    events         bigint,
    started_at     timestamptz not null default now(),
    finished_at    timestamptz,
    constraint inbox_replays_pkey primary key (id)
);
create unique index if not exists inbox_replays_unfinished on inbox_replays (consumer) where finished_at is null;

-- The events that each replay has selected. A row is pruned together with its event's id.
create table inbox_replayed (
    event_id  uuid   not null,
    replay_id bigint not null,
    constraint inbox_replayed_pkey primary key (event_id, replay_id)
);

-- The runs of `brewctl inbox rename`.
create table inbox_renames (
    id             bigint      not null generated always as identity,
    old_name       text        not null,
    new_name       text        not null,
    -- Null unless the command had the option --group.
    consumer_group text,
    started_at     timestamptz not null default now(),
    finished_at    timestamptz,
    constraint inbox_renames_pkey primary key (id)
);

-- Whether a query should read the table `name`. A table that is missing, or is unreadable and has never had a row,
-- cannot record a change. A consumer without replays therefore survives a new owner of these tables.
create or replace function inbox_may_have_rows_in(home text, name text) returns boolean
language plpgsql stable set search_path = pg_catalog, pg_temp as $$
declare
    relation regclass := to_regclass(home || '.' || name);
begin
    return (has_table_privilege(relation, 'select') or pg_relation_size(relation) > 0) is true;
end
$$;

-- SECURITY DEFINER functions call the next two helpers. While `home` is in the search path, each call and operator must
-- match its argument types exactly, because other roles may be able to create overloads there.
create or replace function inbox_find_replay_in(
    home text, consumer text, event_id text, out is_replay boolean, out salt text
) language plpgsql stable set search_path = pg_catalog, pg_temp as $$
declare
    -- This repeats inbox_event_uuid, whose body would find such overloads.
    stored_id uuid := case
        when event_id like '________-____-____-____-____________'
             and event_id !~ '[^0-9a-fA-F-]' and length(replace(event_id, '-', '')) = 32 then event_id::uuid
        else encode(substr(sha256(convert_to(event_id, 'UTF8')), 1, 16), 'hex')::uuid
    end;
    path text := set_config('search_path', home || ', pg_temp', true);
begin
    is_replay := false;
    if not inbox_may_have_rows_in(home, 'inbox_replays'::text) then
        return;
    end if;
    -- Return early, so that the session caches no plan for an empty inbox_replayed.
    perform from inbox_replays r where r.consumer = inbox_find_replay_in.consumer and r.finished_at is not null limit 1;
    if not found then
        return;
    end if;

    select r.follow_up_salt into salt
      from inbox_replayed e join inbox_replays r on r.id = e.replay_id
     where e.event_id = stored_id and r.consumer = inbox_find_replay_in.consumer and r.finished_at is not null
     order by r.follow_up_salt is null, r.id desc limit 1;
    is_replay := found;
end
$$;

create or replace function inbox_stop_reason_in(home text, consumer text)
    returns table (arguments text, old_name text, new_name text, consumer_group text, is_finished boolean)
language plpgsql stable rows 1 set search_path = pg_catalog, pg_temp as $$
declare
    path text := set_config('search_path', home || ', pg_temp', true);
begin
    if inbox_may_have_rows_in(home, 'inbox_replays'::text) then
        return query select r.arguments, null::text, null::text, null::text, false from inbox_replays r
                      where r.consumer = inbox_stop_reason_in.consumer and r.finished_at is null;
    end if;
    if not found and inbox_may_have_rows_in(home, 'inbox_renames'::text) then
        return query select null::text, last.old_name, last.new_name, last.consumer_group, last.finished_at is not null
                       from (select * from inbox_renames r where r.old_name = consumer or r.new_name = consumer
                              order by r.finished_at is not null, r.id desc limit 1) last
                      where last.finished_at is null or last.old_name = consumer;
    end if;
end
$$;

create or replace function inbox_awaiting_replay_in(home text, consumer text) returns setof uuid
language plpgsql stable set search_path = pg_catalog, pg_temp set plan_cache_mode = force_custom_plan as $$
declare
    path text := set_config('search_path', home || ', pg_temp', true);
    replay_ids bigint[];
begin
    -- An empty result for a misspelled name would look like a finished undo.
    perform from inbox_replays r where r.consumer = inbox_awaiting_replay_in.consumer and r.finished_at is not null;
    if not found then
        raise exception using errcode = 'invalid_parameter_value',
            message = format('inbox_awaiting_replay: the consumer %s has no finished replay', consumer),
            hint = 'Check the name, and run `brewctl inbox replay` first.';
    end if;

    -- A pruner may lack the right to delete from inbox_replayed. The events of a replay would then seem to await it
    -- again, once their ids are pruned. So ignore a replay that is older than a day and than every id.
    replay_ids := array(
        select r.id from inbox_replays r
         where r.consumer = inbox_awaiting_replay_in.consumer and r.finished_at is not null
           and (r.finished_at < now() - interval '1 day'
                and r.finished_at < (select min(p.processed_at) from processed_outbox_ids p
                                      where p.consumer = inbox_awaiting_replay_in.consumer)) is not true);
    if cardinality(replay_ids) > 0 then
        return query
        select distinct e.event_id from inbox_replayed e
         where e.replay_id = any (replay_ids)
           -- IS TRUE keeps the planner from using the index on the consumer.
           and not exists (select from processed_outbox_ids p
                            where (p.outbox_id, p.source, p.event_id) = (0, '', e.event_id)
                              and (p.consumer = inbox_awaiting_replay_in.consumer) is true);
    end if;
end
$$;

-- The public functions follow the schema as migration 0007 explains. They do not call inbox_schema, because
-- `pg_restore --clean` must be able to drop that function when it restores an older dump.

-- Whether a finished replay of `consumer` has selected the event.
create or replace function inbox_is_replay(consumer text, event_id text) returns boolean
language sql stable security definer set search_path = pg_catalog, pg_temp
return (inbox_find_replay_in(
    (pg_identify_object('pg_proc'::regclass, 'inbox_find_replay_in'::regproc, 0)).schema,
    consumer, event_id)).is_replay;

-- The salt of the newest finished replay that has selected the event and has a salt. The outbox mixes it into the ids
-- of the event's follow-ups.
create or replace function inbox_follow_up_salt(consumer text, cause_id text) returns text
language sql stable security definer set search_path = pg_catalog, pg_temp
return (inbox_find_replay_in(
    (pg_identify_object('pg_proc'::regclass, 'inbox_find_replay_in'::regproc, 0)).schema,
    consumer, cause_id)).salt;

-- Returns one row if `consumer` must not consume. It has the arguments of an unfinished replay, or the names of a
-- rename. That rename is unfinished, or has taken the name away.
create or replace function inbox_stop_reason(consumer text)
    returns table (arguments text, old_name text, new_name text, consumer_group text, is_finished boolean)
language sql stable rows 1 security definer set search_path = pg_catalog, pg_temp
return inbox_stop_reason_in(
    (pg_identify_object('pg_proc'::regclass, 'inbox_stop_reason_in'::regproc, 0)).schema, consumer);

-- The ids of the replayed events that `consumer` has not applied again yet.
create or replace function inbox_awaiting_replay(consumer text) returns setof uuid language sql stable
return inbox_awaiting_replay_in(
    (pg_identify_object('pg_proc'::regclass, 'inbox_awaiting_replay_in'::regproc, 0)).schema, consumer);

-- The next two functions refuse a name that a rename has taken away, because the new name would apply the event again.
-- Consumers treat SQLSTATE 55000 as an outage, not as a bad event. An inbox without renames runs no further query.
create or replace function inbox_accept_in(home text, consumer text, event_id text) returns boolean
language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    renamed_to text;
    path text := set_config('search_path', home || ', pg_temp', true);
begin
    if coalesce(consumer, '') = '' or coalesce(event_id, '') = '' then
        raise exception using errcode = 'invalid_parameter_value', message = format(
            'inbox_accept: %s must not be null or empty', case when consumer <> '' then 'event_id' else 'consumer' end);
    end if;
    if pg_relation_size(to_regclass('inbox_renames'), 'main') > 0 then
        if has_function_privilege(to_regprocedure('inbox_stop_reason(text)'), 'execute') then
            select new_name into renamed_to from inbox_stop_reason(consumer) where is_finished;
        end if;
        if renamed_to is not null then
            raise exception using errcode = 'object_not_in_prerequisite_state', hint = 'Pass the new name.',
                message = format('inbox_accept: the consumer %s was renamed to %s', consumer, renamed_to);
        end if;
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
    renamed_to text;
    path text := set_config('search_path', home || ', pg_temp', true);
begin
    if coalesce(consumer, '') = '' or event_ids is null
       or '' = any (event_ids) or array_position(event_ids, null) is not null then
        raise exception using errcode = 'invalid_parameter_value',
            message = 'inbox_accept_batch: consumer and event_ids must not be or contain null or an empty string';
    end if;
    if pg_relation_size(to_regclass('inbox_renames'), 'main') > 0 then
        if has_function_privilege(to_regprocedure('inbox_stop_reason(text)'), 'execute') then
            select new_name into renamed_to from inbox_stop_reason(consumer) where is_finished;
        end if;
        if renamed_to is not null then
            raise exception using errcode = 'object_not_in_prerequisite_state', hint = 'Pass the new name.',
                message = format('inbox_accept_batch: the consumer %s was renamed to %s', consumer, renamed_to);
        end if;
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

-- Both pruners call this with the ids that they have just deleted in the form without an outbox id. Only one
-- transaction can have deleted such a row, so two pruners never wait for each other here.
create or replace function inbox_prune_replayed_in(home text, consumer text, event_ids uuid[]) returns void
language plpgsql set search_path = pg_catalog, pg_temp set plan_cache_mode = force_custom_plan as $$
declare
    path text := set_config('search_path', home || ', pg_temp', true);
    replay_ids bigint[];
begin
    if has_table_privilege(to_regclass('inbox_replays'), 'select')
       and has_table_privilege(to_regclass('inbox_replayed'), 'select')
       and has_table_privilege(to_regclass('inbox_replayed'), 'delete') then
        replay_ids := array(select r.id from inbox_replays r where r.consumer = inbox_prune_replayed_in.consumer);
    end if;
    if cardinality(replay_ids) > 0 then
        delete from inbox_replayed where event_id = any (event_ids) and (replay_id = any (replay_ids)) is true;
    end if;
end
$$;

create or replace function inbox_prune_in(home text, consumer text, older_than interval, max_rows integer)
    returns bigint
language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    deleted bigint;
    deleted_ids uuid[];
    waiting uuid[];
    stop record;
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

    select * into stop from inbox_stop_reason(consumer);
    if stop.is_finished then
        raise exception using errcode = 'invalid_parameter_value',
            message = format('inbox_prune: the consumer %s was renamed to %s', consumer, stop.new_name),
            hint = 'Prune under the new name.';
    elsif found then
        return 0;
    end if;

    -- A consumer with its own Kafka client has no waiting events, and needs no grant on their table.
    if has_column_privilege('inbox_waiting', 'event_id', 'select') then
        waiting := array(select w.event_id from inbox_waiting w
                           join processed_outbox_ids p using (consumer, event_id)
                          where (p.outbox_id, p.source, w.consumer) = (0, '', inbox_prune_in.consumer));
    end if;
    with pruned as (
        delete from processed_outbox_ids
         where ctid = any (array(
                   select p.ctid from processed_outbox_ids p
                    where p.consumer = inbox_prune_in.consumer and p.processed_at < now() - older_than
                      and p.event_id not in (select unnest(waiting))
                    order by p.processed_at limit max_rows
                      for update skip locked))
        returning outbox_id, source, event_id)
    select count(*), array_agg(event_id) filter (where outbox_id = 0 and source = '') into deleted, deleted_ids
      from pruned;
    perform inbox_prune_replayed_in(home, consumer, deleted_ids);
    return deleted;
end
$$;

-- Follow-ups, consumers and pruners call these functions with the grants that they have. A role with its own grant on
-- a function keeps working if EXECUTE is later revoked from PUBLIC.
do $$
declare
    grantee text;
begin
    for grantee in
        select 'public'
         union
        select acl.grantee::regrole::text from pg_proc, aclexplode(proacl) acl
         where pronamespace = inbox_schema()::regnamespace and proname ~ '^inbox_|^outbox_(schedule_|)follow_up$'
           and acl.grantee not in (0, proowner)
    loop
        execute format('grant execute on function inbox_is_replay, inbox_follow_up_salt, inbox_stop_reason, '
                       'inbox_awaiting_replay, inbox_may_have_rows_in, inbox_find_replay_in, inbox_stop_reason_in, '
                       'inbox_awaiting_replay_in, inbox_prune_replayed_in to %s', grantee);
    end loop;
end
$$;

-- Operators, readers, handlers and pruners get the new tables. An operator also needs to delete ids for a replay, which
-- only `migrate --operator-role` grants.
do $$
declare
    command text;
begin
    for command in
        select distinct format('grant %s to %s', gets, coalesce(nullif(acl.grantee, 0)::regrole::text, 'public'))
          from (values ('INSERT', 'inbox_decisions',
                        'select, insert, update, delete on inbox_replays, inbox_replayed, inbox_renames'),
                       ('SELECT', 'dead_letter_decisions', 'select on inbox_replays, inbox_replayed, inbox_renames'),
                       ('SELECT', 'processed_outbox_ids', 'select on inbox_replays, inbox_replayed'),
                       ('DELETE', 'processed_outbox_ids', 'delete on inbox_replayed'))
                   rule (has, name, gets)
          join pg_class c on c.oid = name::regclass
          join aclexplode(coalesce(relacl, acldefault('r', relowner))) acl on privilege_type = has
         where acl.grantee <> (select relowner from pg_class where oid = 'inbox_replays'::regclass)
           -- An audit trail that is open to PUBLIC must not let every role stop a consumer.
           and (acl.grantee <> 0 or name = 'processed_outbox_ids')
    loop
        execute command;
    end loop;
end
$$;

select set_config('search_path', current_setting('brew.callers_path'), true);
