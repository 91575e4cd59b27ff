lock table outbox in access exclusive mode;
drop trigger outbox_check_size on outbox;
drop function outbox_check_size();
select outbox_alter($$
    add constraint outbox_payload_size check (
        pg_column_size(payload) + pg_column_size(headers) <= 1000
        or outbox_can_be_read(published_at, payload, headers)) not valid
$$);
