-- The receivers that have used this database, newest first, each as its member id and the database's incarnation. A
-- copy of the database has another incarnation, so the entries that it inherits match no member.
alter table inbox_consumers add column if not exists members text[] not null default '{}';
