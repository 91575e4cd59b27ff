-- An upgrade from 1.3.0 or earlier alters both tables, and writers lock them in either order. A writer that queues
-- behind the first lock runs its deadlock check after deadlock_timeout, and Postgres would then roll it back. The wait
-- for the second lock therefore ends before that. The order is random, because steady writers can block either one.
if 'outbox_0001_create_outbox' = any (applied) and 'outbox_0029_maintenance_state' <> all (applied)
    and to_regclass('outbox') is not null and to_regclass('outbox_control') is not null then
    declare
        tables text[] := case when random() < 0.5 then '{outbox, outbox_control}' else '{outbox_control, outbox}' end;
        deadline timestamptz := clock_timestamp() + current_setting('deadlock_timeout')::interval / 2;
        wait_ms integer;
    begin
        execute format('lock table only %I', tables[1]);
        wait_ms := least(2000, date_part('epoch', deadline - clock_timestamp()) * 1000);
        perform set_config('lock_timeout', greatest(wait_ms, 1)::text, true);
        execute format('lock table only %I %s', tables[2], case when wait_ms < 1 then 'nowait' end);
        set local lock_timeout = '2s';
    end;
end if;
