-- Waits for the transactions that are writing to the application's table, copies the last pending rows and creates the
-- trigger. New writers wait until this transaction ends, so every row is either copied or seen by the trigger.
declare
    outdated name;
begin
    lock table {table} in share row exclusive mode;
    -- The trigger function of version 1.1.0 calls `_map`, and an open transaction may have kept running that version.
    if to_regproc(concat({function_literal}, '_map')) is not null then
        drop function {function}_map;
    end if;
    perform {copy};
    for outdated in
        select tgname from pg_trigger t
         where tgrelid = {table_literal}::regclass
           and (tgname in ('brew_bridge', 'brew_bridge_replica') or tgfoid = {function_literal}::regproc)
           and not (tgfoid = {function_literal}::regproc and {is_current})
    loop
        execute format('drop trigger %I on %s', outdated, {table_literal});
    end loop;
    -- A deferred trigger takes the outbox id from the sequence at commit, when the writer holds all its locks.
    -- Transactions that lock the same row therefore get their ids in commit order. Brew's trigger needs no lock of its
    -- own for this.
    if not exists (select from pg_trigger where tgrelid = {table_literal}::regclass and tgname = 'brew_bridge') then
        create constraint trigger brew_bridge after insert on {table} deferrable initially deferred
            for each row execute function {function}();
    end if;
    -- Sessions with session_replication_role = replica get their own trigger, because its condition would slow every
    -- other writer.
    if not exists (select from pg_trigger
                    where tgrelid = {table_literal}::regclass and tgname = 'brew_bridge_replica') then
        create constraint trigger brew_bridge_replica after insert on {table} deferrable initially deferred
            for each row when ({condition}) execute function {function}();
    end if;
    alter table {table} enable trigger brew_bridge, enable replica trigger brew_bridge_replica;
end
