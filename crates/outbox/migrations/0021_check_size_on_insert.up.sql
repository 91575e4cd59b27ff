-- The size limit becomes a trigger, with the same error. The check constraint had two faults. It measured a row that was
-- copied from another table in its compressed form, and then refused that row in a restore. It also made every writer
-- need EXECUTE on a function. pg_restore creates triggers after it has loaded the rows.
lock table outbox in access exclusive mode;
select outbox_alter('drop constraint if exists outbox_payload_size');

-- Limits a new row's size, whether or not its values arrive compressed. `#> '{}'` decompresses a value.
-- A jsonb number such as 1e131071 is far longer as text.
create function outbox_check_size() returns trigger language plpgsql as $$
declare
    jsonb_bytes integer := pg_column_size(new.payload #> '{}') + pg_column_size(new.headers #> '{}');
    text_bytes  integer := octet_length(concat(new.payload, new.headers));
begin
    if new.published_at is null and (least(jsonb_bytes, text_bytes) > 966384 or text_bytes > 6000000) then
        raise exception using
            errcode = 'check_violation', schema = tg_table_schema, table = tg_table_name, constraint = 'outbox_payload_size',
            message = format('new row for relation "%s" violates check constraint "outbox_payload_size"', tg_table_name),
            detail = format('payload and headers must have at most 966384 bytes, and have %s', text_bytes);
    end if;
    return new;
end
$$;
-- Attaching a partition copies the trigger, which needs this privilege. Writers do not need it.
grant execute on function outbox_check_size to public;

create trigger outbox_check_size before insert on outbox for each row
    when (pg_column_size(new.payload) + pg_column_size(new.headers) > 1000) execute function outbox_check_size();
