    callers_path text := current_setting('search_path');
    callers_lock_timeout text := current_setting('lock_timeout');
    applied text[] := '{}';
    applied_before text[];
    history text := 'seaql_migrations';
    record_version text;
    compare_sql constant text := :compare;
begin
-- Every process that migrates this database takes this lock, so migrations run one at a time.
perform pg_advisory_xact_lock(4711001);
-- An advisory lock does not refresh this session's catalog cache, so the previous holder's tables could still appear
-- to be missing. Locking any table refreshes it.
perform from pg_catalog.pg_class limit 0;
set local lock_timeout = '2s';

if own_schema is not null then
    if to_regnamespace(quote_ident(own_schema)) is null then
        execute format('create schema %I', own_schema);
    end if;
    perform set_config('search_path', quote_ident(own_schema), true);
end if;

if has_table_privilege(to_regclass('seaql_migrations'), 'select') then
    applied := array(select version from seaql_migrations);
end if;
if 'outbox_0001_create_outbox' <> all (applied) then
    history := 'outbox_migrations';
    if to_regclass(history) is null then
        create table outbox_migrations (version text primary key, applied_at bigint not null);
    end if;
    applied := applied || array(select version from outbox_migrations);
end if;
record_version := format('insert into %s.%I (version, applied_at) values ($1, extract(epoch from now()))',
                         (select relnamespace::regnamespace from pg_class where oid = to_regclass(history)), history);

if ('outbox_0001_create_outbox' = any (applied) or to_regclass(quote_ident(current_schema) || '.outbox') is not null)
    and (:is_foreign_table) then
    raise exception 'a table named outbox exists, and Brew did not create it'
        using hint = '`outbox-publisher migrate --adopt` shows your options. Or add the URL parameter schema=brew.';
end if;
