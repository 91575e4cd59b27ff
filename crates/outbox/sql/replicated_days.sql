-- Returns the days that have rows in the default partition, if a publication replicates the outbox's deletes. Partition
-- maintenance moves such rows to a table that is not yet attached. A subscriber would delete them and not get them
-- back.
with publication as materialized (
    select pubname::text from pg_publication
     where pubviaroot and pubdelete and 'outbox'::regclass in (select relid from pg_get_publication_tables(pubname))
       and exists (select from pg_replication_slots where database = current_database()
           and slot_name !~ '^brew_outbox_')
     limit 1)
select distinct (created_at at time zone 'UTC')::date as day, pubname as publication
  from publication, outbox_default
