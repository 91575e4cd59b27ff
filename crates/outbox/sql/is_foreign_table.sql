-- Whether the search path has a table named outbox that Brew did not create.
select to_regclass('outbox') is not null
       and not exists (select from pg_constraint where conrelid = to_regclass('outbox') and conname = 'outbox_one_state')
       and not exists (select from pg_trigger where tgrelid = to_regclass('outbox') and tgname = 'outbox_begin_anew')
