-- Prepares the copy of the old table, and starts logging changes to its rows. This script runs after the migrations, in
-- the same transaction. Here, `outbox` without a schema is the old table.
do $$
declare
    today date := (now() at time zone 'UTC')::date;
    taken text := (
        select string_agg(relname, ', ')
          from pg_class
         where relnamespace = (select relnamespace from pg_class where oid = 'outbox'::regclass)
           and relname not in ('outbox', 'outbox_id_seq')
           and oid not in (select indexrelid from pg_index where indrelid = 'outbox'::regclass)
           and (relname = 'outbox_before_adoption' or to_regclass('brew_adopt.' || quote_ident(relname)) is not null));
begin
    if taken is not null then
        raise exception 'the schema already has %, and Brew needs these names', taken;
    end if;
    -- Yesterday's partition takes all earlier rows too, so years of history do not become thousands of partitions.
    execute format('create table brew_adopt.%I partition of brew_adopt.outbox for values from (%L) to (%L)',
                   'outbox_' || to_char(today - 1, 'YYYYMMDD'), '1999-12-31', today::timestamp at time zone 'UTC');
end
$$;

create table brew_adopt.progress
    (old_table regclass not null, copied_through bigint not null, last_id bigint, first_pending bigint);
create table brew_adopt.changes (id bigint not null) with (autovacuum_enabled = false);

-- Logs the ids of the old table's changed rows. It is SECURITY DEFINER, because writers have no access to this schema.
create function brew_adopt.log_change() returns trigger
    language plpgsql security definer set search_path = pg_catalog, pg_temp as $$
begin
    if tg_op = 'TRUNCATE' then
        execute format('insert into brew_adopt.changes select id from %s', tg_relid::regclass);
    end if;
    insert into brew_adopt.changes select distinct id
      from (values (old.id), (new.id)) changed (id) where id is not null;
    return null;
end
$$;

-- Copies the rows with the given ids from the old table, and replaces any earlier copies of them.
create function brew_adopt.copy_rows(ids bigint[]) returns bigint language plpgsql as $$
begin
    if (select old_table from brew_adopt.progress for update) <> 'outbox'::regclass then
        raise exception 'another table is being adopted; finish that, or drop the schema brew_adopt';
    end if;
    delete from brew_adopt.outbox where id = any (ids);
    with copied as (
        insert into brew_adopt.outbox (id, aggregate_id, topic, payload, created_at, published_at)
        select id, aggregate_id, topic, payload, created_at, published_at from outbox where id = any (ids)
        returning id, published_at)
    update brew_adopt.progress set first_pending = least(first_pending, (select min(id)
      from copied where published_at is null));
    return cardinality(ids);
end
$$ set enable_seqscan = off set plan_cache_mode = force_generic_plan set jit = off;

create function brew_adopt.copy_batch(size bigint) returns bigint language plpgsql as $$
declare
    state brew_adopt.progress := (select p from brew_adopt.progress p for update);
    ids bigint[] := array(select id
      from outbox where id > state.copied_through and id <= state.last_id order by id limit size);
begin
    update brew_adopt.progress set copied_through = coalesce(ids[cardinality(ids)], copied_through);
    return brew_adopt.copy_rows(ids);
end
$$;

create function brew_adopt.copy_changes(size bigint) returns bigint language plpgsql as $$
declare
    ids bigint[];
begin
    with taken as (delete from brew_adopt.changes where ctid = any (array(select ctid
      from brew_adopt.changes limit size)) returning id)
    select coalesce(array_agg(id), '{}') into ids from taken;
    return brew_adopt.copy_rows(ids);
end
$$;

-- CREATE TRIGGER waits for open writer transactions to end, so no row is missed. The last statement of this script
-- reads last_id. copy_batch copies the rows that were committed before that statement, and the triggers log all later
-- changes.
set local lock_timeout = '500ms';
create trigger brew_adopt after insert or update or delete on outbox
    for each row execute function brew_adopt.log_change();
create trigger brew_adopt_truncate before truncate on outbox execute function brew_adopt.log_change();
alter table outbox enable always trigger brew_adopt, enable always trigger brew_adopt_truncate;
insert into brew_adopt.progress (old_table, copied_through, last_id) select 'outbox', 0, max(id) from outbox;
