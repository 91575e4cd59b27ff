-- The body of a bridge's trigger function. It runs once for each inserted row, when the writer's transaction commits.
-- `migrate` and `doctor` read the next line.
-- Generated from: {definition}
declare
    brew_table oid;
    brew_ctid tid;
    brew_function regproc;
    brew_home text := {schema_literal};
    brew_is_mapped boolean;
    brew_appended bigint;
    brew_still_pending boolean;
    brew_key text;
    brew_topic text;
    brew_payload jsonb;
    brew_event_id uuid;
    brew_event_type text;
    brew_headers jsonb;
    {map_variables}
begin
    -- A role with EXECUTE could attach this function to its own table, whose column types run that role's code. So the
    -- table's owner must already have this function's privileges.
    perform from pg_class where oid = tg_relid and pg_has_role(relowner, current_user, 'member');
    if not found then
        -- A partition may have another owner. The second exception keeps writers working after ALTER TABLE OWNER: the
        -- table has the bridged name, its owner could not have attached the function, and no superuser is at risk.
        perform from pg_class c
          where c.oid in (select tg_relid union select relid from pg_partition_ancestors(tg_relid))
            and (pg_has_role(relowner, current_user, 'member')
                 or c.oid = to_regclass({table_literal})
                    and not (select rolsuper from pg_roles where rolname = current_user)
                    and not (select has_function_privilege(relowner, tgfoid, 'execute')
                               from pg_trigger where tgrelid = c.oid and tgname = tg_name));
        if not found then
            raise exception using errcode = 'insufficient_privilege', hint = 'Run `outbox-publisher doctor`.',
                message = format('the bridge of %s runs as %I, and refuses the table %s of another owner',
                                 {table_literal}, current_user, tg_relid::regclass);
        end if;
    end if;

    -- Find this function through the trigger, because its schema may have been renamed, and another schema may have
    -- taken the name. The trigger is invisible if the writer's snapshot is older than the bridge.
    select tgfoid into brew_function from pg_trigger where tgrelid = tg_relid and tgname = tg_name;
    if brew_function::text <> {function_literal} then
        brew_home := (pg_identify_object('pg_proc'::regclass, brew_function, 0)).schema;
    end if;

    -- If the bridge has the --done option, publish the committed version of the row. A relay that polls the table would
    -- see that version too. The writer may have updated the row after inserting it, so find its latest version.
    brew_ctid := new.ctid;
    if {has_done} then
        brew_table := tg_relid;
        begin
            brew_ctid := currtid2(tg_relid::regclass::text, brew_ctid);
        exception when insufficient_privilege then
            null;
        end;
    end if;

    -- Handle the usual row here, because calling `_event` would slow the writer.
    if brew_home = {schema_literal} and brew_ctid = new.ctid then
        -- The exception handler makes this block a subtransaction. That is cheap here, because the block writes nothing
        -- and so needs no transaction id.
        begin
{map}
            -- `_event` parks an event that is too large. The outbox does not check one below 1,000 bytes.
            brew_is_mapped := brew_topic is null or pg_column_size(brew_payload) + pg_column_size(brew_headers) <= 1000
                or octet_length(concat(brew_payload, brew_headers)) <= 900000;
        exception when others then
            null;
        end;
    end if;
    if brew_is_mapped then
        if brew_topic is null then
            return null;
        end if;
        insert into {schema}.outbox (aggregate_id, topic, payload, event_id, event_type, headers)
        values (brew_key, brew_topic, brew_payload, brew_event_id, brew_event_type, brew_headers);
    -- The casts to regproc fail if another role has overloaded `_event`, which would run that role's code here.
    elsif brew_ctid = new.ctid then
        execute format('insert into %s.outbox (aggregate_id, topic, payload, event_id, event_type, headers)
                        select * from %s($1, $2)', brew_home, (brew_home || '.{name}_event')::regproc)
          using new, brew_home;
    else
        execute format('insert into %s.outbox (aggregate_id, topic, payload, event_id, event_type, headers)
                        select * from %s(coalesce((select t.*::%s from %3$s t where ctid = $3), $1), $2)',
                       brew_home, (brew_home || '.{name}_event')::regproc, tg_relid::regclass)
          using new, brew_home, brew_ctid;
    end if;
    get diagnostics brew_appended = row_count;

    if {has_done} and brew_appended > 0 then
        -- Update or delete the source row as --done specifies. Find the row by its ctid, because an index scan would
        -- take predicate locks on index pages. Those locks would cause serialization failures among serializable
        -- writers.
        begin
            if to_regclass({table_literal}) in (tg_relid, pg_partition_root(tg_relid)) then
                {done};
            else
                -- The table was renamed, and another role's table may have taken its name.
                execute {done_before_table} || tg_relid::regclass || {done_after_table}
                   into brew_still_pending using brew_ctid;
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
