-- The current outbox schema. Install an outbox with the migrations, and not with this file. A test checks that both
-- give the same schema. The `migrate` command runs this file only to restore objects that another tool has dropped or
-- changed (see sql/repair.sql).
-- Unlike this file, the migrations also insert the rows of outbox_shard (64), outbox_lane (4) and each one-row table.
-- The daily partitions, `outbox_YYYYMMDD`, are created by the migrations and by the publisher.

-- The row size check of version 1.0.0. The outbox table no longer uses this function.
create or replace function outbox_can_be_read(published_at timestamptz, payload jsonb, headers jsonb) returns boolean
language plpgsql immutable as $$
begin
    return pg_column_size(payload) + pg_column_size(headers) <= 966384
       and (published_at is not null or octet_length(concat(payload, headers)) <= 6000000);
end
$$;

create sequence if not exists outbox_id_seq;

-- One row per event. A writer has to supply only aggregate_id, topic and payload.
create table if not exists outbox (
    -- This default assigns the writer a transaction id before it takes a row id from the sequence. Publishers rely on
    -- that order to advance the watermark (see outbox_bound) safely.
    id           bigint      not null
        default case when pg_current_xact_id() is not null then nextval('outbox_id_seq') end,
    aggregate_id text        not null,
    topic        text        not null,
    payload      jsonb       not null,
    created_at   timestamptz not null default now(),
    -- This column is deliberately not indexed, so that marking a row as published can be a HOT update.
    published_at timestamptz null,
    -- The event's id, which stays unique even if a restored database reuses a row id. It is a UUID of version 7,
    -- because ids that start with their time keep the inserts at one end of an inbox's index. The expression uses only
    -- built-in functions, because a plain writer may not execute Brew's.
    event_id     uuid        not null
        default (lpad(to_hex((date_part('epoch', clock_timestamp()) * 1000)::bigint), 12, '0')
                 || '7' || substr(gen_random_uuid()::text, 16))::uuid,
    -- If this is null, the Kafka record's event type is the payload's "type" field, or else "unknown".
    event_type   text        null,
    source       text        not null default 'unnamed',
    headers      jsonb       not null default '{}',
    shard        smallint    not null
        generated always as ((hashtextextended(aggregate_id, '0'::bigint) & '63'::bigint)::smallint) stored,
    attempts     smallint    not null default 0,
    last_error   text        null,
    parked_at    timestamptz null,
    discarded_at timestamptz null,
    -- True while the row waits for its own retry, or waits behind a rejected row of its aggregate. Publishers skip such
    -- rows when they fetch a batch.
    held         boolean     not null default false,
    constraint outbox_pkey primary key (id, created_at),
    constraint outbox_one_state check (num_nonnulls(published_at, parked_at, discarded_at) <= 1),
    constraint outbox_names_size check (octet_length(concat(aggregate_id, topic, event_type, source)) <= 2500)
) partition by range (created_at);

alter sequence outbox_id_seq owned by outbox.id;
create index if not exists outbox_held on outbox (aggregate_id, id) where held;
create index if not exists outbox_parked on outbox (parked_at) where parked_at is not null;

-- The default partition stores the rows whose day has no partition. Every partition leaves about half of each page
-- free, so that marking a row can be a HOT update.
create table if not exists outbox_default partition of outbox (
    constraint outbox_created_at_sane check (created_at >= '2000-01-01' and created_at < '3000-01-01')
) default with (fillfactor = 48);

-- One row per shard. Publishers lock these rows instead of the outbox rows.
create table if not exists outbox_shard (
    shard    smallint primary key constraint outbox_shard_range check (shard between 0 and 63),
    -- Increases when rows become pending again. The CDC publisher then finds those rows by querying the outbox table.
    epoch    bigint  not null default 0,
    -- True while the CDC publisher owns the shard. Publishers in polling mode do not lock such a shard.
    -- Null in connector mode, so that only a publisher that has the connector's file locks the shard.
    streamed boolean null default false
);

-- The stored watermark, `low`. Publishers search for pending rows above this id. No row at or below `low` is pending,
-- unless it is in outbox_recalled.
create table if not exists outbox_bound (
    only_row  boolean     primary key default true constraint outbox_bound_one_row check (only_row),
    low       bigint      not null,
    -- The time of the last scan for pending rows below the watermark.
    looked_at timestamptz not null default clock_timestamp(),
    -- Increases when row ids may be reused, as after TRUNCATE. An increase makes publishers discard their watermarks.
    life      bigint      not null default 0
);

-- Lists the requeued rows, meaning the rows that have become pending again. Publishers fetch them even if they are
-- below the watermark.
create table if not exists outbox_recalled (
    shard      smallint    not null,
    id         bigint      not null,
    created_at timestamptz not null,
    primary key (shard, id)
);

-- One entry for each aggregate that is blocked by a rejected row. The aggregate's later rows wait until the entry is
-- deleted.
create table if not exists outbox_blocked (
    aggregate_id text        primary key,
    shard        smallint    not null generated always as ((hashtextextended(aggregate_id, 0) & 63)::smallint) stored,
    outbox_id    bigint      not null,
    created_at   timestamptz not null,
    topic        text        not null,
    reason       text        not null,
    attempts     integer     not null default 1,
    since        timestamptz not null default clock_timestamp(),
    -- When the rejected row is retried next. Null if the row is parked, which means that it waits for an operator.
    retry_at     timestamptz null
);
create index if not exists outbox_blocked_by_shard on outbox_blocked (shard);
create index if not exists outbox_blocked_due on outbox_blocked (retry_at) where retry_at is not null;

-- The publisher replicas that are running in polling mode. They use this list to divide a backlog among themselves.
create unlogged table if not exists outbox_replicas (
    id          uuid        primary key,
    name        text        not null,
    seen_at     timestamptz not null default clock_timestamp(),
    recent_rows numeric     not null,
    -- False for a publisher that ignores outbox_topics, as version 1.6.0 does.
    knows_layouts boolean   not null default false
);

-- One row that stores the outbox's settings, such as whether it is paused and its publish mode.
create table if not exists outbox_control (
    only_row   boolean     primary key default true constraint outbox_control_one_row check (only_row),
    paused_at  timestamptz null,
    paused_by  text        null,
    paused_why text        null,
    mode       text        not null default 'polling' constraint outbox_control_mode check (mode in ('polling', 'cdc')),
    -- Whether outbox_append_bytes may be called.
    binary_payloads boolean not null default false,
    -- If an existing table was adopted as the outbox, this is the highest id that was copied from that table. A
    -- partition is not pruned if it has a row at or below this id.
    keep_through_id bigint  null,
    -- A publisher's latest problem with Kafka, which `doctor` prints.
    kafka_problem    text        null,
    kafka_problem_at timestamptz null,
    -- What one run of partition maintenance leaves for the next (src/maintenance/history.rs).
    maintenance jsonb       null,
    -- A publisher's latest findings about overdue partitions, which `doctor` prints.
    overdue     jsonb       null,
    overdue_at  timestamptz null,
    -- The id of the Kafka cluster. Null until the first send.
    kafka_cluster  text   null,
    -- Increases when a cut is stored, a topic is bound afresh, or the outbox moves to another cluster.
    kafka_revision bigint not null default 0,
    -- The run of `brewctl outbox repartition` that has paused the outbox (sql/kafka/begin_cut.sql).
    repartition    jsonb  null,
    constraint outbox_control_paused_by check ((paused_at is null) = (paused_by is null))
);

-- The layout of each topic, by which every publisher chooses a key's partition.
create table if not exists outbox_topics (
    topic       text    primary key,
    -- Null if the brokers report no topic ids.
    topic_id    uuid    null,
    -- Null after a move to another cluster, until a publisher binds the topic again.
    partitions  integer null constraint outbox_topics_partitions check (partitions > 0),
    partitioner text    not null,
    -- For each change of the count, oldest first, the end offsets of the partitions that were in use before it.
    cuts        jsonb   not null default '[]',
    -- What a publisher has found in the partitions beyond the count.
    problem     text    null constraint outbox_topics_problem check (problem in ('restored', 'unchecked'))
);

-- The audit trail of operator commands.
create table if not exists outbox_decisions (
    id           bigint      primary key generated always as identity,
    at           timestamptz not null default clock_timestamp(),
    action       text        not null,
    outbox_id    bigint      null,
    aggregate_id text        null,
    by_whom      text        not null,
    why          text        not null,
    detail       text        null,
    constraint outbox_decisions_action
        check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile',
                          'enable-binary', 'prune-adopted', 'rename', 'accept-gap', 'cancel-timer', 'repartition',
                          'move'))
);

-- Dropped partitions and their row counts.
create table if not exists outbox_prunes (
    id        bigint      primary key generated always as identity,
    at        timestamptz not null default clock_timestamp(),
    partition text        not null,
    rows      bigint      not null
);

-- Used for exactly-once delivery. A lane is a group of shards, and a progress record is a Kafka record that lists the
-- rows of one sent batch. For each lane, this table stores the offset of the next progress record to read. The rows of
-- all earlier progress records are marked as published.
create table if not exists outbox_lane (
    lane            smallint primary key constraint outbox_lane_range check (lane between 0 and 3),
    progress_offset bigint   not null default 0 constraint outbox_lane_offset check (progress_offset >= 0)
);

-- The WAL positions of CDC. All rows that were committed up to marked_lsn are marked as published. The CDC publisher
-- also finds rows by querying the table, so it may already have published the rows that were committed up to swept_lsn.
create table if not exists outbox_stream (
    only_row     boolean primary key default true constraint outbox_stream_one_row check (only_row),
    marked_lsn   pg_lsn  null,
    swept_lsn    pg_lsn  null,
    swept_epochs bigint  not null default 0,
    -- The slot and the position of connector mode (src/connector/state.rs). Null in the other modes.
    connector    jsonb   null,
    -- Connector mode's gaps that no operator has accepted.
    gaps         jsonb   not null default '[]'
);

-- A function must use the tables of its own schema, also after that schema is renamed or copied. PL/pgSQL resolves
-- names at run time, and a pinned search_path holds the schema's old name. Each public function therefore has an
-- SQL-standard body, which Postgres stores with OIDs. It passes its schema's current name, `home`, to a helper whose
-- name ends with `_in`. The helper's SET clause restores the caller's search_path afterwards. No body refers to a
-- table by its OID, because that dependency would make DROP TABLE fail in other tools, such as `pg_restore --clean`.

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

-- Returns the quoted name of the schema that holds these functions.
create or replace function outbox_schema() returns text language sql stable
return (pg_identify_object('pg_proc'::regclass, 'outbox_append_in'::regproc, 0)).schema;

-- Appends an event. It locks the aggregate before it takes an id from the sequence, so an aggregate's ids are in commit
-- order.
create or replace function outbox_append(
    aggregate_id text,
    topic text,
    payload jsonb,
    event_type text default null,
    headers jsonb default '{}'
) returns bigint language sql
return outbox_append_in(outbox_schema(), aggregate_id, topic, payload, event_type, headers);

-- Takes a single advisory lock that covers all aggregates and lasts until the transaction ends. The caller can then add
-- any number of events with a plain INSERT, and each aggregate's ids stay in commit order.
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

-- Returns whether binary payloads are enabled. It is SECURITY DEFINER, because writers cannot read outbox_control.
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

-- Appends an event with a binary payload, or a tombstone if the payload is null. The row stores the bytes as a base64
-- string, which the publisher decodes.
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

-- Sets the name of the outbox. New rows store this name in their `source` column.
create or replace function outbox_set_source(name text) returns void language sql
return outbox_set_source_in(outbox_schema(), name);

-- Returns the name of the outbox. New rows store this name in their `source` column.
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

-- A helper for migrations. Runs ALTER TABLE with `change` on the outbox, and on any daily table that is not yet
-- attached as a partition.
create or replace function outbox_alter(change text) returns void language sql
return outbox_alter_in(outbox_schema(), change);

-- The helpers run with their caller's privileges, so granting them gives no access to the tables.
grant execute on function outbox_schema, outbox_append_in, outbox_append_bytes_in, outbox_binary_enabled_in,
    outbox_set_source_in, outbox_alter_in to public;

-- When an aggregate is unblocked, adds its held rows to outbox_recalled, so that publishers fetch them again.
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

-- Discards the watermarks after TRUNCATE.
create or replace function outbox_begin_anew() returns trigger language plpgsql
set search_path = pg_catalog, pg_temp as $$
begin
    perform set_config('search_path', format('%I, pg_temp', tg_table_schema), true);
    delete from outbox_recalled;
    update outbox_bound set low = 0, life = life + 1;
    return null;
end
$$;

-- Rejects a new row that is too large, whether or not its values arrive compressed. `#> '{}'` decompresses a value.
-- The size as text is limited too, because a jsonb number such as 1e131071 is far longer as text.
-- The rows that a publisher spills in connector mode have no limit, because their source rows are already committed.
create or replace function outbox_check_size() returns trigger language plpgsql as $$
declare
    jsonb_bytes integer := pg_column_size(new.payload #> '{}') + pg_column_size(new.headers #> '{}');
    text_bytes  integer := octet_length(concat(new.payload, new.headers));
begin
    if new.published_at is null and (least(jsonb_bytes, text_bytes) > 966384 or text_bytes > 6000000) then
        if new.headers -> 'outbox-spilled' is not null
           and has_table_privilege(to_regclass(format('%I.outbox_stream', tg_table_schema)), 'update') then
            return new;
        end if;
        raise exception using
            errcode = 'check_violation', schema = tg_table_schema, table = tg_table_name, constraint = 'outbox_payload_size',
            message = format('new row for relation "%s" violates check constraint "outbox_payload_size"', tg_table_name),
            detail = format('payload and headers must have at most 966384 bytes, and have %s', text_bytes);
    end if;
    return new;
end
$$;
-- A role that attaches a partition needs EXECUTE on this function, because attaching copies the size check trigger to
-- the partition. Writers do not need the privilege.
grant execute on function outbox_check_size to public;

create or replace trigger outbox_check_size before insert on outbox for each row
    when (pg_column_size(new.payload) + pg_column_size(new.headers) > 1000) execute function outbox_check_size();
create or replace trigger outbox_recall_waiting before delete on outbox_blocked
    for each row execute function outbox_recall_waiting();
create or replace trigger outbox_begin_anew after truncate on outbox
    for each statement execute function outbox_begin_anew();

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
grant execute on function outbox_follow_up_salt_in, outbox_number_follow_up_in, outbox_add_cause_in to public;

-- The events that are scheduled for later. A publisher moves each one into the outbox when it is due.
create table if not exists outbox_timers (
    key          text        primary key,
    due_at       timestamptz not null constraint outbox_timers_due_at_finite check (isfinite(due_at)),
    aggregate_id text        not null,
    topic        text        not null,
    payload      jsonb       not null,
    event_type   text        null,
    headers      jsonb       not null default '{}',
    -- The id is fixed now, so a timer that fires again after a restore is a duplicate.
    event_id     uuid        not null default gen_random_uuid(),
    -- Orders the timers of one aggregate that are due at the same time.
    id           bigint      not null generated by default as identity,
    -- Set if the outbox has refused the event. The aggregate's timers then wait until retry_at.
    last_error   text        null,
    retry_at     timestamptz null
);
create index if not exists outbox_timers_due on outbox_timers (due_at);
create index if not exists outbox_timers_order on outbox_timers (aggregate_id, due_at, id);
create index if not exists outbox_timers_failed on outbox_timers (aggregate_id) where retry_at is not null;
create index if not exists outbox_timers_retry on outbox_timers (retry_at) where retry_at is not null;

create or replace function outbox_cancel_in(home text, timer_key text) returns boolean language plpgsql
set search_path = pg_catalog, pg_temp set enable_seqscan = off as $$
declare
    path text := set_config('search_path', home || ', pg_temp', true);
    aggregate text;
begin
    -- While this waits for the lock, another transaction can give the key to another aggregate.
    for attempt in 1..100 loop
        select aggregate_id into aggregate from outbox_timers where key = timer_key;
        if not found then
            return false;
        end if;
        perform outbox_lock_aggregate_in(home, aggregate);
        delete from outbox_timers where key = timer_key and (aggregate_id = aggregate) is true;
        if found then
            return true;
        end if;
    end loop;
    raise serialization_failure using message = 'outbox_cancel: the timer keeps changing, or cannot be deleted';
end
$$;

-- Deletes a waiting timer. If this returns true and the transaction commits, the event is never published.
create or replace function outbox_cancel(key text) returns boolean language sql
return outbox_cancel_in(outbox_schema(), key);

create or replace function outbox_schedule_in(
    home text, timer_key text, due_at timestamptz, aggregate_id text, topic text, payload jsonb, event_type text,
    headers jsonb
) returns uuid language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    path text := set_config('search_path', home || ', pg_temp', true);
    new_id uuid := (lpad(to_hex((date_part('epoch', clock_timestamp()) * 1000)::bigint), 12, '0')
                    || '7' || substr(gen_random_uuid()::text, 16))::uuid;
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

-- Schedules an event, or replaces the waiting event that has this key. Returns the event's id.
create or replace function outbox_schedule(
    key text,
    due_at timestamptz,
    aggregate_id text,
    topic text,
    payload jsonb,
    event_type text default null,
    headers jsonb default '{}'
) returns uuid language sql
return outbox_schedule_in(outbox_schema(), key, due_at, aggregate_id, topic, payload, event_type, headers);

create or replace function outbox_schedule_bytes_in(
    home text, timer_key text, due_at timestamptz, aggregate_id text, topic text, payload bytea, content_type text,
    event_type text, headers jsonb
) returns uuid language plpgsql set search_path = pg_catalog, pg_temp as $$
begin
    perform set_config('search_path', home || ', pg_temp', true);
    if not outbox_binary_enabled() then
        raise object_not_in_prerequisite_state using
            message = 'outbox_schedule_bytes: binary payloads and tombstones are not enabled',
            hint = 'Upgrade every publisher, then run `brewctl outbox enable-binary`.';
    elsif octet_length(payload) > 700000 then
        raise check_violation using message = format(
            'outbox_schedule_bytes: payload must have at most 700000 bytes, and has %s', octet_length(payload));
    end if;
    return outbox_schedule_in(
        home, timer_key, due_at, aggregate_id, topic,
        coalesce(to_jsonb(replace(encode(payload, 'base64'), chr(10), '')), 'null'), event_type,
        coalesce(nullif(headers, 'null'), '{}') || jsonb_build_object(
            'outbox-binary-content-type', coalesce(nullif(content_type, ''), 'application/octet-stream')));
end
$$;

-- Schedules an event with a binary payload, or a tombstone if the payload is null.
create or replace function outbox_schedule_bytes(
    key text,
    due_at timestamptz,
    aggregate_id text,
    topic text,
    payload bytea,
    content_type text default null,
    event_type text default null,
    headers jsonb default '{}'
) returns uuid language sql
return outbox_schedule_bytes_in(
    outbox_schema(), key, due_at, aggregate_id, topic, payload, content_type, event_type, headers);

grant execute on function outbox_cancel_in, outbox_schedule_in, outbox_schedule_bytes_in to public;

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
