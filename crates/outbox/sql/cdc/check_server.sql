-- The server settings and login privileges that CDC depends on, and the name of this database's replication slot.
select current_setting('wal_level') as wal_level,
       (select rolreplication or rolsuper from pg_roles where rolname = session_user)
           -- RDS and Aurora grant replication through the role rds_replication. Assume that its members may replicate.
           -- If that assumption is wrong, opening the replication connection fails later.
           or exists (select from pg_roles
                       where rolname = 'rds_replication' and pg_has_role(session_user, oid, 'member')) as may_replicate,
       session_user::text as login,
       current_setting('server_version_num')::int as version,
       'brew_outbox_' || (select oid from pg_database where datname = current_database()) as slot_name
