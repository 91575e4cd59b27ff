-- The functions find their tables through OIDs instead of a schema's name, so they survive a rename of the schema.
-- schema.sql explains them.

-- Create the functions in the schema of the tables, which need not be the first schema in the search path.
select set_config('brew.callers_path', current_setting('search_path'), true);
select set_config('search_path', relnamespace::regnamespace::text, true) from pg_class where oid = 'outbox'::regclass;

create or replace function outbox_append_in(
    home text, aggregate_id text, topic text, payload jsonb, event_type text, headers jsonb
) returns bigint language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    new_id bigint;
    wrong text;
    locked boolean;
    writer xid8;
    -- "$user" and public follow, for triggers that the owner of the database has added to the outbox.
    path text := set_config('search_path', home || ', "$user", public, pg_temp', true);
begin
    -- PL/pgSQL prepares an expression in every transaction that reaches it, so each message has its own branch.
    if length(aggregate_id) not between 1 and 255 then
        wrong := format('aggregate_id must have 1 to 255 characters, and has %s', length(aggregate_id));
    elsif length(topic) not between 1 and 249 or topic ~ '[^a-zA-Z0-9._-]' then
        wrong := format('topic must be 1 to 249 of a-z, A-Z, 0-9, dot, underscore and hyphen, and is "%s"', topic);
    elsif jsonb_typeof(headers) not in ('object', 'null') then
        wrong := format('headers must be an object, and are of type %s', jsonb_typeof(headers));
    elsif pg_column_size(headers) > 16384 then
        wrong := format('headers must have at most 16384 bytes, and have %s', pg_column_size(headers));
    end if;
    if wrong is not null then
        raise exception using errcode = 'check_violation', message = 'outbox_append: ' || wrong;
    end if;
    if jsonb_typeof(payload) = 'string' and payload #>> '{}' ~ '^\s*[{[]' then
        raise warning 'outbox_append: the payload is a string that contains JSON, so it was probably encoded twice';
    end if;
    -- These are assignments because PERFORM would run each call as a separate query.
    -- The cast to regclass fails if the table is missing, so the insert cannot reach an outbox later in the path.
    locked := pg_advisory_xact_lock_shared(4711003, (home || '.outbox')::regclass::oid::int) is not null;
    locked := pg_advisory_xact_lock(hashtextextended(aggregate_id, 1)) is not null;
    writer := pg_current_xact_id();
    insert into outbox (aggregate_id, topic, payload, event_type, headers)
    values (aggregate_id, topic, payload,
            -- Go and several ORMs send '' and JSON null for a missing value.
            nullif(event_type, ''), coalesce(nullif(headers, 'null'), '{}'))
    returning id into new_id;
    return new_id;
end
$$;

create or replace function outbox_schema() returns text language sql stable
return (pg_identify_object('pg_proc'::regclass, 'outbox_append_in'::regproc, 0)).schema;

create or replace function outbox_append(
    aggregate_id text,
    topic text,
    payload jsonb,
    event_type text default null,
    headers jsonb default '{}'
) returns bigint language sql
return outbox_append_in(outbox_schema(), aggregate_id, topic, payload, event_type, headers);

create or replace function outbox_lock_all_aggregates() returns void language sql
return pg_advisory_xact_lock(4711003, (outbox_schema() || '.outbox')::regclass::oid::int);

create or replace function outbox_binary_enabled_in(home text) returns boolean language plpgsql stable
set search_path = pg_catalog, pg_temp as $$
declare
    is_enabled boolean;
begin
    execute format('select binary_payloads from %s.outbox_control', home::regnamespace) into is_enabled;
    return is_enabled;
end
$$;

create or replace function outbox_binary_enabled() returns boolean language sql stable security definer
set search_path = pg_catalog, pg_temp
return outbox_binary_enabled_in(outbox_schema());

create or replace function outbox_append_bytes_in(
    home text, aggregate_id text, topic text, payload bytea, content_type text, event_type text, headers jsonb
) returns bigint language plpgsql set search_path = pg_catalog, pg_temp as $$
begin
    perform set_config('search_path', home || ', pg_temp', true);
    if not outbox_binary_enabled() then
        raise exception using errcode = 'object_not_in_prerequisite_state',
            message = 'outbox_append_bytes: binary payloads and tombstones are not enabled',
            hint = 'Upgrade every publisher, then run `brewctl outbox enable-binary`.';
    end if;
    if octet_length(payload) > 700000 then
        raise exception using errcode = 'check_violation',
            message = format('outbox_append_bytes: payload must have at most 700000 bytes, and has %s', octet_length(payload));
    end if;
    return outbox_append(
        aggregate_id, topic, coalesce(to_jsonb(replace(encode(payload, 'base64'), chr(10), '')), 'null'), event_type,
        coalesce(nullif(headers, 'null'), '{}')
            || jsonb_build_object('outbox-binary-content-type', coalesce(nullif(content_type, ''), 'application/octet-stream')));
end
$$;

create or replace function outbox_append_bytes(
    aggregate_id text,
    topic text,
    payload bytea,
    content_type text default null,
    event_type text default null,
    headers jsonb default '{}'
) returns bigint language sql
return outbox_append_bytes_in(outbox_schema(), aggregate_id, topic, payload, content_type, event_type, headers);

create or replace function outbox_set_source_in(home text, name text) returns void language plpgsql
set search_path = pg_catalog, pg_temp as $$
begin
    if name !~ '^[a-z][a-z0-9-]{0,62}$' then
        raise exception 'outbox source % must match [a-z][a-z0-9-]{0,62}', quote_literal(name);
    end if;
    execute format('alter table %s.outbox alter column source set default %L', home::regnamespace, name);
end
$$;

create or replace function outbox_set_source(name text) returns void language sql
return outbox_set_source_in(outbox_schema(), name);

create or replace function outbox_source_name() returns text language sql stable
return (select split_part(pg_get_expr(d.adbin, d.adrelid), '''', 2)
          from pg_attrdef d
          join pg_attribute a on a.attrelid = d.adrelid and a.attnum = d.adnum
         where d.adrelid = (outbox_schema() || '.outbox')::regclass and a.attname = 'source');

create or replace function outbox_alter_in(home text, change text) returns void language plpgsql
set search_path = pg_catalog, pg_temp as $$
declare
    part regclass;
begin
    perform set_config('search_path', home || ', "$user", public, pg_temp', true);
    for part in
        select (home || '.outbox')::regclass
         union all
        select c.oid from pg_class c
         where c.relnamespace = home::regnamespace
           and c.relname ~ '^outbox_[0-9]{8}$' and c.relkind = 'r' and not c.relispartition
    loop
        execute format('alter table %s %s', part, change);
    end loop;
end
$$;

create or replace function outbox_alter(change text) returns void language sql
return outbox_alter_in(outbox_schema(), change);

grant execute on function outbox_schema, outbox_append_in, outbox_append_bytes_in, outbox_binary_enabled_in,
    outbox_set_source_in, outbox_alter_in to public;

create or replace function outbox_recall_waiting() returns trigger language plpgsql
set search_path = pg_catalog, pg_temp as $$
begin
    perform set_config('search_path', format('%I, pg_temp', tg_table_schema), true);
    insert into outbox_recalled (shard, id, created_at)
    select shard, id, created_at from outbox where aggregate_id = old.aggregate_id and held
        on conflict do nothing;
    return old;
end
$$;

create or replace function outbox_begin_anew() returns trigger language plpgsql
set search_path = pg_catalog, pg_temp as $$
begin
    perform set_config('search_path', format('%I, pg_temp', tg_table_schema), true);
    delete from outbox_recalled;
    update outbox_bound set low = 0, life = life + 1;
    return null;
end
$$;

-- A role with its own grant on a function keeps working if EXECUTE is later revoked from PUBLIC.
do $$
declare
    grantee regrole;
begin
    for grantee in
        select distinct acl.grantee from pg_proc, aclexplode(proacl) acl
         where pronamespace = outbox_schema()::regnamespace and proname ~ '^outbox_' and acl.grantee not in (0, proowner)
    loop
        execute format('grant execute on function outbox_schema, outbox_append_in, outbox_append_bytes_in, '
                       'outbox_binary_enabled_in, outbox_set_source_in, outbox_alter_in to %s', grantee);
    end loop;
end
$$;

select set_config('search_path', current_setting('brew.callers_path'), true);
