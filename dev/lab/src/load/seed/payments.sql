insert into payments (order_id, amount_minor, currency, token, status, authorization_id, version)
select order_id, 420, 'EUR', 'tok_good', 'captured', uuid, 4 from seeded;

insert into gateway_calls (order_id, operation, idempotency_key, request, trace, state, attempts)
select order_id, operation, concat_ws(':', operation, order_id, uuid), '{}', '{}', 'done', 1
  from seeded, unnest('{authorize, capture}'::text[]) operation;
