-- Whether the inbox exists, and whether it has every migration. Migrations run in order, so this tests only the newest.
-- It reads only the catalogs, because a consumer's role may not read the migration history.
select to_regclass('processed_outbox_ids') is not null as is_installed,
       -- Migration 0017 added the table. Restoring an older dump can leave it in place, but not the column of 0016.
       to_regclass('inbox_renames') is not null
           and exists (select from pg_attribute where attrelid = to_regclass('inbox_consumers') and attname = 'members')
           as is_current
