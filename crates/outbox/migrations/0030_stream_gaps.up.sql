-- A leader of version 1.3.0 rewrites the column `connector`, and would drop a new field from it.
alter table outbox_stream add column gaps jsonb not null default '[]';
