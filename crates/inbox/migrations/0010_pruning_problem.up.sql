-- Why the consumer cannot prune its ids. Every consumer that prunes may already update this table.
alter table inbox_offsets add column if not exists pruning_problem text;
