-- The polling replicas that are alive. They use it to divide a backlog. It is only a hint: shard locks keep the order,
-- whatever this table says, so it need not survive a crash.
create unlogged table outbox_replicas (
    id          uuid        not null,
    name        text        not null,
    seen_at     timestamptz not null default clock_timestamp(),
    -- The rows that the replica has published, halved every 30 seconds.
    recent_rows numeric     not null,
    constraint outbox_replicas_pkey primary key (id)
);

-- Every role that may lock shards is a publisher.
do $$
declare
    publisher regrole;
begin
    for publisher in
        select acl.grantee from pg_class, aclexplode(relacl) acl
         where oid = 'outbox_shard'::regclass and acl.privilege_type = 'UPDATE' and acl.grantee <> 0
    loop
        execute format('grant select, insert, update, delete on outbox_replicas to %s', publisher);
    end loop;
end
$$;
