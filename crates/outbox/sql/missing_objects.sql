-- Lists the objects that should exist after the first $1 migrations but are missing from the database.
select kind || ' ' || name
  from (values
        (1, 'table', '{outbox, outbox_default, outbox_shard}'), (2, 'table', '{outbox_blocked, outbox_control, outbox_decisions}'),
        (3, 'table', '{outbox_prunes}'), (7, 'table', '{outbox_lane}'), (8, 'table', '{outbox_stream}'),
        (10, 'table', '{outbox_bound, outbox_recalled}'), (16, 'table', '{outbox_replicas}'),
        (1, 'sequence', '{outbox_id_seq}'),
        (1, 'function', '{outbox_append, outbox_set_source}'), (7, 'function', '{outbox_source_name}'),
        (11, 'function', '{outbox_alter}'), (17, 'function', '{outbox_lock_all_aggregates}'),
        (18, 'function', '{outbox_append_bytes, outbox_binary_enabled}'),
        (10, 'trigger', '{outbox_recall_waiting, outbox_begin_anew}'), (21, 'trigger', '{outbox_check_size}')
       ) expected (migration, kind, names),
       unnest(names::text[]) name
 where migration <= $1
   and not case kind
       when 'function' then exists (select from pg_proc where proname = name and pg_function_is_visible(oid))
       when 'trigger' then exists (select from pg_trigger
                                    where tgname = name and tgrelid in (to_regclass('outbox'), to_regclass('outbox_blocked')))
       else to_regclass(name) is not null
       end
