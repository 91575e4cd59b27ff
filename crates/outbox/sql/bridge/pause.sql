-- Pauses the outbox if a Debezium connector's replication slot exists and the table has no bridge yet.
with paused as (
    update {schema}.outbox_control
       set paused_at = clock_timestamp(), paused_by = 'outbox-publisher bridge', paused_why = 'handover from Debezium'
     where paused_at is null
       and exists (select from pg_replication_slots where slot_name = {slot_literal} and database = current_database())
       and not exists (select from pg_trigger where tgrelid = {table_literal}::regclass and tgname = 'brew_bridge')
    returning paused_by, paused_why)
insert into {schema}.outbox_decisions (action, by_whom, why) select 'pause', * from paused;
