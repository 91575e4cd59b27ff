alter table payments
    -- The database may have lost calls for this payment. Ask the provider before making or withdrawing one.
    add column ask_provider boolean not null default false,
    -- payment.declined carries no amount, so a payment that is restored from it has none until the replay.
    drop constraint payments_amount,
    add constraint payments_amount check (amount_minor > 0 or status in ('cancelled', 'declined')) not valid;
