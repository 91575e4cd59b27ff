-- Whether the table `candidate` is captured. $1: the pattern of names. $2: the columns that a table must have.
-- $3: the tables that were captured under any name.
(candidate.id = any ($3::oid[])
 or case when (candidate.schema || '.' || candidate.name) collate "default" !~* $1::text then false
         when candidate.schema ~ '^(pg_|information_schema$)' then false
         -- pg_repack copies every old row to such a table.
         when candidate.schema = 'repack' and candidate.name ~ '^(table|log)_[0-9]+$' then false
         -- Debezium's default publication also covers Brew's own tables.
         when candidate.name ~ '^(:own_tables|outbox_migrations|outbox_[0-9]{8})$'
              and exists (select from pg_class own join pg_namespace home on home.oid = own.relnamespace
                           where own.relname = 'outbox_shard' and home.nspname = candidate.schema) then false
         else candidate.column_names @> $2::text[] end)
