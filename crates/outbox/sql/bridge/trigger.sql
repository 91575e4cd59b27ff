-- The body of a bridge's trigger function. It runs once for each inserted row, when the writer's transaction commits.
declare
    brew_table oid := tg_relid;
    brew_ctid tid := new.ctid;
    brew_appended bigint;
    brew_still_pending boolean;
begin
    -- Ignore rows that arrive through logical replication, because their source database has already published them.
    if current_setting('session_replication_role') = 'replica' then
        perform from pg_stat_subscription where pid = pg_backend_pid();
        if found then
            return null;
        end if;
    end if;

    -- If the bridge has the --done option, publish the committed version of the row. A relay that polls the table would
    -- see that version too. The writer may have updated the row after inserting it, so find its latest version.
    if {has_done} then
        begin
            brew_ctid := currtid2(tg_relid::regclass::text, brew_ctid);
        exception when insufficient_privilege then
            null;
        end;
    end if;
    if brew_ctid = new.ctid then
        insert into {schema}.outbox (aggregate_id, topic, payload, event_id, event_type, headers)
        select * from {function}_map(new);
    else
        execute format('insert into %s.outbox (aggregate_id, topic, payload, event_id, event_type, headers)
                        select * from %1$s.{name}_map(coalesce((select t.*::%2$s from %2$s t where ctid = $1), $2))',
                       {schema_literal}, tg_relid::regclass)
          using brew_ctid, new;
    end if;
    get diagnostics brew_appended = row_count;

    if brew_appended > 0 and {has_done} then
        -- Update or delete the source row as --done specifies. Find the row by its ctid, because an index scan would
        -- take predicate locks on index pages. Those locks would cause serialization failures among serializable
        -- writers.
        begin
            {done};
            if brew_still_pending then
                raise exception '--pending is still true';
            end if;
        exception when others then
            raise warning 'the bridge of % appended an event, but --done failed: %', tg_relid::regclass, sqlerrm;
        end;
    end if;
    return null;
end
