-- Moves due timers into the outbox, and returns whether it got further. Postgres gets the whole transaction in one
-- message, so a frozen publisher cannot keep a lock that writers wait for.
do $$
declare
    -- Each attempt is a subtransaction, and Postgres caches only 64 of them. This also limits the aggregate locks.
    max_attempts constant integer := 60;
    -- Refused timers have their own budget, so that they cannot use up the attempts.
    max_retries constant integer := 10;
    attempts integer := 0;
    has_progress boolean := false;
    is_retry boolean;
    aggregate text;
    first_key text;
    skipped text[] := '{}';
begin
    -- The commit must be durable. Otherwise a crash could bring back a timer whose event is already in Kafka.
    set local synchronous_commit = on;
    set local lock_timeout = '1s';
    -- The plans must use the indexes in their order, whatever the statistics say.
    set local enable_seqscan = off;
    set local enable_sort = off;
    set local enable_incremental_sort = off;
    set local jit = off;
    lock table only outbox, outbox_timers in row exclusive mode;
    for aggregate, is_retry in
        select * from (
            (select aggregate_id, true from outbox_timers where retry_at <= now() order by retry_at limit max_retries)
             union all
            (select aggregate_id, false from outbox_timers due
              where due_at <= now()
                and not exists (select from outbox_timers
                                 where aggregate_id = due.aggregate_id and retry_at is not null offset 0)
              order by due_at)) candidates
         where (select pg_try_advisory_xact_lock_shared(4711003, 'outbox'::regclass::oid::int))
    loop
        continue when aggregate = any (skipped);
        first_key := null;
        begin
            if not pg_try_advisory_xact_lock(hashtextextended(aggregate, 1)) then
                skipped := skipped || aggregate;
                continue;
            end if;
            -- The loop's snapshot predates the lock, so read the aggregate's earliest timer again.
            select key into first_key from outbox_timers
             where aggregate_id = aggregate and due_at <= now() order by due_at, id limit 1 for update nowait;
            attempts := attempts + 1;
            with timer as (delete from outbox_timers where key = first_key returning *)
            insert into outbox (aggregate_id, topic, payload, event_type, headers, event_id)
            select aggregate_id, topic, payload, event_type, headers, event_id from timer;
            if found then
                has_progress := true;
            elsif first_key is not null then
                raise exception 'a trigger or a policy has suppressed the row';
            end if;
        exception when others then
            -- A missing grant is the publisher's fault, and not the timer's.
            if not (has_any_column_privilege('outbox', 'insert') and has_table_privilege('outbox_timers', 'delete')
                    and has_sequence_privilege('outbox_id_seq', 'usage, update')) then
                raise;
            end if;
            -- A lock timeout must end the transaction, because writers wait for its aggregates.
            if sqlstate = '55P03' and first_key is not null then
                attempts := max_attempts;
            end if;
            skipped := skipped || aggregate;
            update outbox_timers set last_error = left(sqlerrm, 500), retry_at = now() + interval '10 seconds'
             where key = (select key from outbox_timers where key = first_key for update skip locked);
            has_progress := has_progress or found and not is_retry;
            -- A later timer that was refused before must not keep its aggregate first in the queue of retries.
            update outbox_timers set retry_at = now() + interval '10 seconds'
             where key = any (array(select key from outbox_timers
                                     where aggregate_id = aggregate and retry_at <= now() for update skip locked));
        end;
        exit when attempts >= max_attempts;
    end loop;
    perform set_config('brew.fired_timers', has_progress::text, true);
end
$$;
select current_setting('brew.fired_timers') as fired
