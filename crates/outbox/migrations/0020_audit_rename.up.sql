-- The migrations share one transaction, so this refusal also undoes the earlier ones.
do $$
begin
    if current_setting('server_version_num')::int < 140000 then
        raise exception 'the server must run Postgres 14 or later';
    end if;
end
$$;

alter table outbox_decisions
    drop constraint outbox_decisions_action,
    add constraint outbox_decisions_action
        check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile',
                          'enable-binary', 'prune-adopted', 'rename')) not valid;
