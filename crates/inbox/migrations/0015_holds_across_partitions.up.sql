-- The partition count in the record's outbox-after header, or 0. It orders a key's holds across partitions.
alter table dead_letter_waits add column if not exists partition_count integer not null default 0;
