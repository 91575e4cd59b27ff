-- The body of a bridge's trigger function. It runs once for each inserted row, when the writer's transaction commits.
declare
    brew_table oid := tg_relid;
    brew_ctid tid := new.ctid;
    brew_still_pending boolean;
begin
    -- Ignore the rows that logical replication applies, because the database that they come from has published them.
    if current_setting('session_replication_role') = 'replica' then
        perform from pg_stat_subscription where pid = pg_backend_pid();
        if found then
            return null;
        end if;
    end if;

    insert into {schema}.outbox (aggregate_id, topic, payload, event_id, event_type, headers)
    select * from {function}_map(new);

    if found and {has_done} then
        -- Find the row by its ctid. An index scan would take predicate locks on index pages, and serializable writers
        -- would then fail each other.
        begin
            {done};
            if not found then
                -- The writer has updated or deleted the row since inserting it. currtid2 returns its latest version.
                brew_ctid := currtid2(tg_relid::regclass::text, brew_ctid);
                {done};
            end if;
            if brew_still_pending then
                raise exception '--pending is still true';
            end if;
        exception when others then
            raise warning 'the bridge of % appended an event, but --done failed: %', tg_relid::regclass, sqlerrm;
        end;
    end if;
    return null;
end
