alter table payments
    drop column ask_provider,
    drop constraint payments_amount,
    add constraint payments_amount check (amount_minor > 0 or status = 'cancelled') not valid;
