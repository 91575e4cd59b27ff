-- Identifies this copy of the inbox. The value changes with a restart, a failover, a restore or a TRUNCATE.
select concat_ws('/', extract(epoch from pg_postmaster_start_time()), pg_relation_filepath('processed_outbox_ids'))
