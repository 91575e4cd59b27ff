-- Whether any rejected row has a retry scheduled.
select exists (select from outbox_blocked where retry_at is not null)
