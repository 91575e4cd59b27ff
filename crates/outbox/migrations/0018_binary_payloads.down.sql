drop function outbox_append_bytes, outbox_binary_enabled;
alter table outbox_control drop column binary_payloads;
alter table outbox_decisions
    drop constraint outbox_decisions_action,
    add constraint outbox_decisions_action
        check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile')) not valid;
