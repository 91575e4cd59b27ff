create or replace function outbox_append(
    aggregate_id text,
    topic text,
    payload jsonb,
    event_type text default null,
    headers jsonb default '{}'
) returns bigint language plpgsql as $$
declare
    new_id bigint;
    wrong text;
    locked boolean;
    writer xid8;
begin
    -- PL/pgSQL prepares an expression in every transaction that reaches it, so each message has its own branch.
    if length(outbox_append.aggregate_id) not between 1 and 255 then
        wrong := format('aggregate_id must have 1 to 255 characters, and has %s', length(outbox_append.aggregate_id));
    elsif length(outbox_append.topic) not between 1 and 249 or outbox_append.topic ~ '[^a-zA-Z0-9._-]' then
        wrong := format('topic must be 1 to 249 of a-z, A-Z, 0-9, dot, underscore and hyphen, and is "%s"',
                        outbox_append.topic);
    elsif jsonb_typeof(outbox_append.headers) not in ('object', 'null') then
        wrong := format('headers must be an object, and are of type %s', jsonb_typeof(outbox_append.headers));
    elsif pg_column_size(outbox_append.headers) > 16384 then
        wrong := format('headers must have at most 16384 bytes, and have %s', pg_column_size(outbox_append.headers));
    end if;
    if wrong is not null then
        raise exception using errcode = 'check_violation', message = 'outbox_append: ' || wrong;
    end if;
    if jsonb_typeof(outbox_append.payload) = 'string' and outbox_append.payload #>> '{}' ~ '^\s*[{[]' then
        raise warning 'outbox_append: the payload is a string that contains JSON, so it was probably encoded twice';
    end if;
    -- These are assignments because PERFORM would run each call as a separate query.
    locked := pg_advisory_xact_lock_shared(4711003, 'outbox'::regclass::oid::int) is not null;
    locked := pg_advisory_xact_lock(hashtextextended(outbox_append.aggregate_id, 1)) is not null;
    writer := pg_current_xact_id();
    insert into outbox (aggregate_id, topic, payload, event_type, headers)
    values (outbox_append.aggregate_id, outbox_append.topic, outbox_append.payload,
            -- Go and several ORMs send '' and JSON null for a missing value.
            nullif(outbox_append.event_type, ''), coalesce(nullif(outbox_append.headers, 'null'), '{}'))
    returning id into new_id;
    return new_id;
end
$$;

create or replace function outbox_lock_all_aggregates() returns void language sql as $$
    select pg_advisory_xact_lock(4711003, 'outbox'::regclass::oid::int)
$$;

create or replace function outbox_binary_enabled() returns boolean language sql stable security definer as $$
    select binary_payloads from outbox_control
$$;

create or replace function outbox_append_bytes(
    aggregate_id text,
    topic text,
    payload bytea,
    content_type text default null,
    event_type text default null,
    headers jsonb default '{}'
) returns bigint language plpgsql as $$
begin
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

create or replace function outbox_set_source(name text) returns void language plpgsql as $$
begin
    if name !~ '^[a-z][a-z0-9-]{0,62}$' then
        raise exception 'outbox source % must match [a-z][a-z0-9-]{0,62}', quote_literal(name);
    end if;
    execute format('alter table outbox alter column source set default %L', name);
end
$$;

create or replace function outbox_source_name() returns text language sql stable as $$
    select split_part(pg_get_expr(d.adbin, d.adrelid), '''', 2)
      from pg_attrdef d
      join pg_attribute a on a.attrelid = d.adrelid and a.attnum = d.adnum
     where d.adrelid = 'outbox'::regclass and a.attname = 'source'
$$;

create or replace function outbox_alter(change text) returns void language plpgsql as $$
declare
    part regclass;
begin
    for part in
        select 'outbox'::regclass
         union all
        select c.oid from pg_class c
         where c.relnamespace = (select relnamespace from pg_class where oid = 'outbox'::regclass)
           and c.relname ~ '^outbox_[0-9]{8}$' and c.relkind = 'r' and not c.relispartition
    loop
        execute format('alter table %s %s', part, change);
    end loop;
end
$$;

create or replace function outbox_recall_waiting() returns trigger language plpgsql as $$
begin
    insert into outbox_recalled (shard, id, created_at)
    select shard, id, created_at from outbox where aggregate_id = old.aggregate_id and held
        on conflict do nothing;
    return old;
end
$$;

create or replace function outbox_begin_anew() returns trigger language plpgsql as $$
begin
    delete from outbox_recalled;
    update outbox_bound set low = 0, life = life + 1;
    return null;
end
$$;

drop function outbox_schema, outbox_append_in, outbox_append_bytes_in, outbox_binary_enabled_in, outbox_set_source_in,
    outbox_alter_in;

do $$
declare
    home regnamespace := (select relnamespace from pg_class where oid = 'outbox'::regclass);
    name text;
begin
    foreach name in array '{outbox_append, outbox_lock_all_aggregates, outbox_append_bytes, outbox_set_source,
                            outbox_source_name, outbox_alter, outbox_recall_waiting, outbox_begin_anew}'::text[]
    loop
        execute format('alter function %s set search_path = %s, "$user", public, pg_temp', name, home);
    end loop;
    execute format('alter function outbox_binary_enabled set search_path = %s, pg_temp', home);
end
$$;
