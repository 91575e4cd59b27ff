-- A number that changes whenever the database may have lost commits: after a restart, a failover, crash recovery or a
-- restore into a new database. Recovery from a backend's crash keeps the start time, but resets the statistics.
select (date_part('epoch', greatest(pg_postmaster_start_time(), pg_stat_get_bgwriter_stat_reset_time()))
        * 1000000)::bigint + oid::bigint
  from pg_database
 where datname = current_database()
