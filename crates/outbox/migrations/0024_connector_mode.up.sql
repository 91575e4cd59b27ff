-- Earlier publishers lock only the shards whose `streamed` is true or false. Connector mode sets it to null, because
-- they would send its rows in the wrong format.
alter table outbox_shard alter streamed drop not null;
alter table outbox_stream add column connector jsonb null;

alter table outbox_decisions
    drop constraint outbox_decisions_action,
    add constraint outbox_decisions_action
        check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile',
                          'enable-binary', 'prune-adopted', 'rename', 'accept-gap')) not valid;

create or replace function outbox_check_size() returns trigger language plpgsql as $$
declare
    jsonb_bytes integer := pg_column_size(new.payload #> '{}') + pg_column_size(new.headers #> '{}');
    text_bytes  integer := octet_length(concat(new.payload, new.headers));
begin
    if new.published_at is null and (least(jsonb_bytes, text_bytes) > 966384 or text_bytes > 6000000) then
        if new.headers -> 'outbox-spilled' is not null
           and has_table_privilege(to_regclass(format('%I.outbox_stream', tg_table_schema)), 'update') then
            return new;
        end if;
        raise exception using
            errcode = 'check_violation', schema = tg_table_schema, table = tg_table_name, constraint = 'outbox_payload_size',
            message = format('new row for relation "%s" violates check constraint "outbox_payload_size"', tg_table_name),
            detail = format('payload and headers must have at most 966384 bytes, and have %s', text_bytes);
    end if;
    return new;
end
$$;
