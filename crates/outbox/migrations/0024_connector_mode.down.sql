-- This fails in connector mode, which earlier releases cannot publish.
alter table outbox_shard alter streamed set not null;
alter table outbox_stream drop column connector;

alter table outbox_decisions
    drop constraint outbox_decisions_action,
    add constraint outbox_decisions_action
        check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile',
                          'enable-binary', 'prune-adopted', 'rename')) not valid;

create or replace function outbox_check_size() returns trigger language plpgsql as $$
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
