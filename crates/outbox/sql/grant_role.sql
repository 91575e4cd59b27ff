-- Grants the role `grantee` what its `job` needs. Objects that the schema lacks are skipped.
-- src/install/privileges.rs declares these two variables, `with_outbox` and `own_schema`.
    callers_path text := current_setting('search_path');
    wanted record;
begin
    perform pg_advisory_xact_lock(4711001);
    -- Refresh the catalog cache, as install_prelude.sql explains.
    perform from pg_catalog.pg_class limit 0;
    perform set_config('search_path', quote_ident(own_schema), true) where own_schema is not null;
    if to_regrole(quote_ident(grantee)) is null then
        raise exception '--%-role: the role "%" does not exist', job, grantee;
    end if;

    for wanted in
        select name, privileges, object.*
          from (values
                ('app', 'insert, select (id)', '{outbox}'::text[]),
                ('app', 'usage', '{outbox_id_seq}'),
                ('app', 'select (key, aggregate_id), insert, delete', '{outbox_timers}'),
                ('app', 'select, insert', '{processed_outbox_ids}'),
                ('app', 'execute', '{outbox_append, outbox_append_bytes, outbox_binary_enabled, outbox_follow_up,
                                     outbox_lock_all_aggregates, outbox_schedule, outbox_schedule_bytes,
                                     outbox_schedule_follow_up, outbox_cancel, inbox_accept, inbox_accept_batch,
                                     inbox_event_uuid, inbox_is_replay, inbox_awaiting_replay, inbox_follow_up_salt,
                                     inbox_stop_reason}'),
                ('app', 'select', '{inbox_replays, inbox_replayed}'),
                ('receiver', 'select, update, delete', '{processed_outbox_ids}'),
                ('receiver', 'select', '{inbox_replays}'),
                ('receiver', 'select, delete', '{inbox_replayed}'),
                ('receiver', 'execute', '{inbox_is_replay, inbox_stop_reason}'),
                ('receiver', 'select, insert, update', '{inbox_offsets, inbox_consumers}'),
                ('receiver', 'select, insert, delete', '{dead_letter_waits}'),
                ('receiver', 'select, insert, update, delete', '{inbox_waiting}'),
                ('operator', 'select, insert', '{inbox_decisions, dead_letter_decisions}'),
                ('operator', 'select, insert, update, delete', '{processed_outbox_ids}'),
                ('operator', 'select, insert, update, delete', '{inbox_replays, inbox_replayed, inbox_renames}'),
                ('operator', 'execute', '{inbox_is_replay, inbox_awaiting_replay, inbox_stop_reason}'),
                ('operator', 'select, insert, update, delete', '{inbox_waiting, inbox_consumers, dead_letter_waits}'),
                ('operator', 'select, insert, update, delete', '{inbox_watches, inbox_cursors, inbox_missing}'),
                ('operator', 'select, update, delete', '{inbox_offsets}')) listed (needed_by, privileges, names),
               unnest(names) name,
               lateral (select case relkind when 'S' then 'sequence' else 'table' end as kind, relowner as owner,
                               relnamespace::regnamespace as home
                          from pg_class where oid = to_regclass(name)
                         union all
                        select 'function', proowner, pronamespace from pg_proc where oid = to_regproc(name)) object
         where needed_by = job and (with_outbox or not starts_with(name, 'outbox'))
    loop
        execute format('grant %s on %s %I to %I', wanted.privileges, wanted.kind, wanted.name, grantee);
        if not has_schema_privilege(grantee, wanted.home, 'usage') then
            execute format('grant usage on schema %s to %I', wanted.home, grantee);
        end if;

        -- GRANT only warns if this login may not grant a privilege.
        if not (pg_has_role(wanted.owner, 'usage') and has_schema_privilege(grantee, wanted.home, 'usage')) then
            raise exception '--%-role: connect as the owner of % and of its schema', job, wanted.name;
        end if;
    end loop;
    if not found then
        raise exception '--%-role: there is no inbox; add --inbox', job;
    end if;
    perform set_config('search_path', callers_path, true);
end
