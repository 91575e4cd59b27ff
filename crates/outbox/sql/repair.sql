
-- Restores the objects and rows that another tool has removed from an outbox. It works for every released version of
-- the outbox, and does not change any event.
-- A repair produces the current schema, so it records every outbox migration as applied.
-- src/install/repair.rs replaces the placeholders that start with a colon.
declare
    home regnamespace := coalesce(
        (select pronamespace from pg_proc where oid = to_regproc('outbox_set_source')),
        (select relnamespace from pg_class where oid = to_regclass('outbox')),
        quote_ident(current_schema)::regnamespace);
    version integer := (select count(*) from unnest(applied) name where name = any (:migrations));
    had_table boolean := to_regclass('outbox') is not null and not (:is_foreign_table);
    had_sequence boolean := to_regclass('outbox_id_seq') is not null;
    is_damaged boolean := version = 0 and (had_table or to_regproc('outbox_set_source') is not null);
    fixed record;
    is_short boolean;
    migration text;
begin
    if version > 0 then
        execute 'select exists (' || :missing_objects || ')' into is_damaged using version;
    end if;
    for fixed in select * from (values :fixed_rows) tables (name, size) loop
        if has_table_privilege(to_regclass(fixed.name), 'select') then
            execute format('select count(*) < %s from %I', fixed.size, fixed.name) into is_short;
            is_damaged := is_damaged or is_short;
        end if;
    end loop;

    if is_damaged then
        perform set_config('search_path', home::text, true);
        if had_table then
            lock table outbox in access exclusive mode;
        end if;

        -- 1. Restore the schema. schema.sql skips existing tables, so first apply the changes that migrations have made
        --    to those tables since the first release.
        alter table if exists outbox_control
            add column if not exists binary_payloads boolean not null default false,
            add column if not exists keep_through_id bigint null;
        alter table if exists outbox_decisions
            add column if not exists detail text null,
            drop constraint if exists outbox_decisions_action,
            add constraint outbox_decisions_action
                check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile',
                                  'enable-binary', 'prune-adopted', 'rename')) not valid;
        execute replace(:schema, 'search_path = public,', format('search_path = %s,', home));
        perform outbox_alter('drop constraint if exists outbox_payload_size');
        if not had_table then
            execute :set_source;
            -- Reset each lane's Kafka offset. A lane is a group of shards for exactly-once delivery. The offsets refer
            -- to a topic that is named after the outbox, and the outbox may now have another name.
            update outbox_lane set progress_offset = 0;
        elsif not had_sequence then
            alter table outbox
                alter column id set default case when pg_current_xact_id() is not null then nextval('outbox_id_seq') end;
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
