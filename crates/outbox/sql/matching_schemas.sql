-- Lists the schemas whose names match the LIKE pattern $1. Unless $2 is true, a schema must also contain the table
-- outbox_shard or the function outbox_set_source. The function counts because some schema tools drop unknown tables but
-- leave functions in place. An outbox that has lost its tables is thus still listed, and the damage can be reported.
select nspname::text
  from pg_namespace n
 where nspname like $1 and nspname !~ '^pg_' and nspname <> 'information_schema'
   and ($2 or n.oid in (select relnamespace from pg_class where relname = 'outbox_shard'
                         union all
                        select pronamespace from pg_proc where proname = 'outbox_set_source'))
 order by nspname
