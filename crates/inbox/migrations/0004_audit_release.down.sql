alter table dead_letter_decisions
    drop constraint dead_letter_decisions_action,
    add constraint dead_letter_decisions_action
        check (action in ('redrive', 'discard')) not valid;
