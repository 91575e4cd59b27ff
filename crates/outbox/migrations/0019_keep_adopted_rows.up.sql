-- The highest id of an adopted table. No partition with rows up to it is pruned, until an operator clears it.
alter table outbox_control add column keep_through_id bigint null;

alter table outbox_decisions
    drop constraint outbox_decisions_action,
    add constraint outbox_decisions_action
        check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile',
                          'enable-binary', 'prune-adopted')) not valid;
