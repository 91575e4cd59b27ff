-- The end of migration 0027. A repair also runs it, if it has to create outbox_timers.
do $$
declare
    role text;
begin
    -- A timer becomes an event, so default privileges must not open this table to a role that may not write events.
    for role in
        select distinct coalesce(nullif(grantee, 0)::regrole::text, 'public') from pg_class, aclexplode(relacl)
         where oid = 'outbox_timers'::regclass and grantee <> relowner
           and not has_any_column_privilege(grantee, 'outbox', 'insert')
    loop
        execute format('revoke insert, update, delete, truncate, trigger on outbox_timers from %s', role);
    end loop;
    -- Every role that may lock shards is a publisher or an operator.
    for role in
        select grantee::regrole from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
         where oid = 'outbox_shard'::regclass and privilege_type = 'UPDATE' and grantee <> 0
           and grantee <> (select relowner from pg_class where oid = 'outbox_timers'::regclass)
    loop
        execute format('grant select on outbox_timers to %s', role);
        if has_table_privilege(role::regrole, 'outbox', 'insert') then
            execute format('grant insert, update, delete on outbox_timers to %s', role);
            execute format('grant usage on sequence outbox_id_seq to %s', role);
        end if;
    end loop;
end
$$;
