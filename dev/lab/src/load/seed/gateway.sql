insert into authorizations (id, reference, amount_minor, currency, token, status)
select uuid, order_id, 420, 'EUR', 'tok_good', 'captured' from seeded;

with booked as (
    insert into ledger (operation, authorization_id, reference, amount_minor, currency, idempotency_key)
    select operation, uuid, order_id, 420, 'EUR', concat_ws(':', operation, order_id, uuid)
      from seeded, unnest('{authorize, capture}'::text[]) operation
    returning idempotency_key)
insert into answers (idempotency_key, fingerprint, status, body) select idempotency_key, sha256(''), 200, '{}' from booked;
