-- Whether the inbox exists, and whether it has every migration. Migrations run in order, so this tests only the newest.
-- It reads only the catalogs, because a consumer's role may not read the migration history.
select to_regclass('processed_outbox_ids') is not null as is_installed,
       -- Migration 0012 added this column.
       exists (select from pg_attribute where attrelid = to_regclass('inbox_consumers') and attname = 'problem_at')
       -- Migration 0013 turned this warning into an error. Testing for its absence also accepts a newer schema.
       and not exists (select from pg_proc
                        where oid = to_regproc('inbox_prune_in')
                          and strpos(prosrc, 'inbox_prune: deleting ids after only') > 0) as is_current
