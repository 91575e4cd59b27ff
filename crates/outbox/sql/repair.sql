
-- Restores the objects and rows that another tool has removed from an outbox or changed. It works for every released
-- version of the outbox.
-- A repair produces the current schema, so it records every outbox migration as applied.
-- src/install/repair.rs replaces the placeholders that start with a colon.
declare
    home regnamespace := coalesce(
        (select pronamespace from pg_proc where oid = to_regproc('outbox_set_source')),
        (select relnamespace from pg_class where oid = to_regclass('outbox')),
        quote_ident(current_schema)::regnamespace);
    version integer := (select count(*) from unnest(applied) name where name = any (:migrations));
    had_table boolean := to_regclass('outbox') is not null and not (:is_foreign_table);
    is_damaged boolean := version = 0 and (had_table or to_regproc('outbox_set_source') is not null);
    fixed record;
    had_timers boolean;
    had_topics boolean;
    is_short boolean;
    is_behind boolean;
    lacks_column boolean := false;
    migration text;
    expected constant text := :expected;
    drift record;
    newest record;
    outbox_name text;
begin
    if version > 0 then
        for drift in execute compare_sql using expected, applied loop
            -- A missing grant or a wrong owner needs only its statement, and no lock on the tables.
            if drift.kind = 'function' and drift.repair <> '' then
                execute drift.repair;
                continue;
            end if;
            is_damaged := is_damaged or drift.repair is not null;
            lacks_column := lacks_column or drift.name like 'outbox.%' and drift.kind = 'column'
                and drift.change = 'is missing';
            -- Move a table back first. The steps below would replace it with an empty one.
            if drift.is_moved then
                execute drift.repair;
                had_table := to_regclass('outbox') is not null;
            end if;
        end loop;
    end if;
    if had_table and not is_damaged and has_table_privilege('outbox', 'select')
       and has_sequence_privilege(to_regclass('outbox_id_seq'), 'select') then
        execute :sequence_is_behind into is_damaged;
    end if;
    for fixed in select * from (values :fixed_rows) tables (name, size) loop
        if has_table_privilege(to_regclass(fixed.name), 'select') then
            execute format('select count(*) < %s from %I', fixed.size, fixed.name) into is_short;
            is_damaged := is_damaged or is_short;
        end if;
    end loop;

    -- Only an operator knows whether a missing column was renamed or dropped, and the repair needs every column.
    if is_damaged and not lacks_column then
        perform set_config('search_path', home::text, true);
        if had_table then
            lock table outbox in access exclusive mode;
        end if;

        -- 1. Restore the schema. schema.sql skips existing tables, so first apply the changes that migrations have made
        --    to those tables since the first release.
        alter table if exists outbox_control
            add column if not exists binary_payloads boolean not null default false,
            add column if not exists keep_through_id bigint null,
            add column if not exists kafka_problem text null,
            add column if not exists kafka_problem_at timestamptz null,
            add column if not exists maintenance jsonb null,
            add column if not exists overdue jsonb null,
            add column if not exists overdue_at timestamptz null,
            add column if not exists kafka_cluster text null,
            add column if not exists kafka_revision bigint not null default 0,
            add column if not exists repartition jsonb null;
        alter table if exists outbox_replicas add column if not exists knows_layouts boolean not null default false;
        alter table if exists outbox_shard alter streamed drop not null;
        alter table if exists outbox_stream
            add column if not exists connector jsonb null,
            add column if not exists gaps jsonb not null default '[]';
        alter table if exists outbox_decisions
            add column if not exists detail text null,
            drop constraint if exists outbox_decisions_action,
            add constraint outbox_decisions_action
                check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile',
                                  'enable-binary', 'prune-adopted', 'rename', 'accept-gap', 'cancel-timer', 'repartition',
                                  'move')) not valid;
        had_timers := to_regclass('outbox_timers') is not null;
        had_topics := to_regclass('outbox_topics') is not null;
        execute :schema;
        if not had_timers then
            execute :timer_grants;
        end if;
        if not had_topics then
            execute :topic_grants;
            -- Running publishers must bind their topics again.
            update outbox_control set kafka_revision = kafka_revision + 1;
        end if;
        perform outbox_alter('drop constraint if exists outbox_payload_size');
        if not had_table then
            execute :set_source;
            -- Reset each lane's Kafka offset. A lane is a group of shards for exactly-once delivery. The offsets refer
            -- to a topic that is named after the outbox, and the outbox may now have another name.
            update outbox_lane set progress_offset = 0;
        elsif outbox_source_name() is null then
            execute :set_source;
            select source into outbox_name from outbox order by id desc limit 1;
        end if;
        -- The statement that repairs the column `source` does not know the outbox's name.
        outbox_name := coalesce(outbox_name, outbox_source_name());
        for drift in execute compare_sql using expected, :migrations loop
            if drift.repair <> '' then
                execute drift.repair;
            end if;
        end loop;
        execute format('alter table outbox alter source set default %L', outbox_name);

        -- If the sequence is behind, an aggregate's new rows would overtake its older pending rows. Give those new
        -- rows higher ids. Other rows keep their ids, because a consumer may already know them.
        execute :sequence_is_behind into is_behind;
        if is_behind then
            select id, created_at into newest from outbox order by id desc limit 1;
            update outbox o set id = id + newest.id
             where created_at > newest.created_at and id <= (select last_value from outbox_id_seq)
               and num_nonnulls(published_at, parked_at, discarded_at) = 0
               and (id, created_at) not in (select outbox_id, created_at from outbox_blocked
                                             union all select id, created_at from outbox_recalled)
               and aggregate_id in (select aggregate_id from outbox
                                     where created_at <= newest.created_at and published_at is null
                                         and discarded_at is null);
            perform setval('outbox_id_seq', max(id)) from outbox;
        end if;

        -- 2. Restore the rows that the migrations insert.
        insert into outbox_shard (shard) select generate_series(0, 63) on conflict do nothing;
        insert into outbox_lane (lane) select generate_series(0, 3) on conflict do nothing;
        insert into outbox_stream default values on conflict do nothing;
        -- If the outbox was adopted from an existing table, keep its rows until an operator allows pruning them. Such
        -- an outbox is recognised by its first partition, which starts in 1999.
        insert into outbox_control (keep_through_id)
        select max(id) from outbox
         where exists (select from pg_class join pg_partition_tree('outbox') on relid = oid
                        where pg_get_expr(relpartbound, oid) like '%1999%')
            on conflict do nothing;
        -- Reset the stored watermark, the id above which publishers search for pending rows. Every publisher then
        -- discards its own watermarks and scans the whole table once.
        insert into outbox_bound (low, life) values (0, extract(epoch from now()))
            on conflict (only_row) do update set low = 0, life = outbox_bound.life + 1;
        update outbox_shard set epoch = epoch + 1;

        -- 3. Restore outbox_blocked. Without an entry there, an aggregate's held rows would never be sent, and its
        --    later rows would overtake a parked row. A parked row gets no entry if a later row of its aggregate is
        --    already published, as after `brewctl outbox skip-head`.
        insert into outbox_blocked (aggregate_id, outbox_id, created_at, topic, reason, retry_at)
        select distinct on (aggregate_id)
               aggregate_id, id, created_at, topic, coalesce(last_error, ''), case when parked_at is null then now() end
          from outbox o
         where (held or parked_at is not null)
           and not exists (select from outbox later
                            where later.aggregate_id = o.aggregate_id and later.id > o.id
                              and later.published_at is not null and o.parked_at is not null)
         order by aggregate_id, id
            on conflict do nothing;

        foreach migration in array :migrations loop
            if migration <> all (applied) then
                execute record_version using migration;
                applied := applied || migration;
            end if;
        end loop;
    end if;
end;
