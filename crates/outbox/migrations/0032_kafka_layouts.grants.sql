-- The end of migration 0032. A repair also runs it, if it has to create outbox_topics.
do $$
declare
    role text;
    privileges text;
begin
    -- A changed row reorders events, so default privileges must not open this table to a role that may not publish.
    for role in
        select distinct coalesce(nullif(grantee, 0)::regrole::text, 'public') from pg_class, aclexplode(relacl)
         where oid = 'outbox_topics'::regclass and grantee <> relowner
           and not has_table_privilege(grantee, 'outbox_shard', 'update')
    loop
        execute format('revoke insert, update, delete, truncate, trigger on outbox_topics from %s', role);
    end loop;
    -- Every role that may lock shards is a publisher or an operator. Every role that reads outbox_control may run
    -- `status`.
    for role, privileges in
        select coalesce(nullif(grantee, 0)::regrole::text, 'public'), needed
          from (values ('outbox_shard'::regclass, 'UPDATE', 'select, insert, update, delete'),
                       ('outbox_control', 'SELECT', 'select')) rule (relation, held, needed)
          join pg_class on oid = relation, aclexplode(coalesce(relacl, acldefault('r', relowner)))
         where privilege_type = held and grantee <> (select relowner from pg_class where oid = 'outbox_topics'::regclass)
    loop
        execute format('grant %s on outbox_topics to %s', privileges, role);
    end loop;
end
$$;
