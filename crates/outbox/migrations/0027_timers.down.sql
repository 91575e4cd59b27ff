lock table outbox_timers;
do $$
begin
    if exists (select from outbox_timers) then
        raise exception 'timers are waiting; let them fire, or cancel them';
    end if;
end
$$;
drop function outbox_schedule_bytes, outbox_schedule_bytes_in, outbox_schedule, outbox_schedule_in, outbox_cancel,
    outbox_cancel_in;
drop table outbox_timers;

alter table outbox_decisions
    drop constraint outbox_decisions_action,
    add constraint outbox_decisions_action
        check (action in ('redrive', 'skip-head', 'discard', 'pause', 'resume', 'mode', 'republish', 'reconcile',
                          'enable-binary', 'prune-adopted', 'rename', 'accept-gap')) not valid;
