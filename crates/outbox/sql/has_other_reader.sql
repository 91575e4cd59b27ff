-- Returns a row if a program other than Brew's CDC may read the inserts into the default partition from the WAL.
select from pg_publication
 where pubinsert
   and exists (select from pg_get_publication_tables(pubname) where relid in ('outbox'::regclass, 'outbox_default'::regclass))
   and exists (select from pg_replication_slots where database = current_database() and slot_name !~ '^brew_outbox_')
