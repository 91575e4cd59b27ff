insert into orders (id, customer, status, stock, payment, total_minor, currency, version, idempotency_key,
                    request_fingerprint)
overriding system value
select n, 'customer-' || n % 20, 'completed', 'committed', 'captured', 420, 'EUR', 3, gen_random_uuid(), sha256('')
  from seeded;

insert into order_lines (order_id, position, sku, quantity, unit_price_minor) select n, 1, 'latte', 1, 420 from seeded;

insert into order_history (order_id, version, from_status, to_status, cause)
select n, step.* from seeded, (values (2, 'pending', 'confirmed', 'seeded'), (3, 'confirmed', 'completed', 'seeded')) step;

insert into outbox (aggregate_id, topic, event_type, event_id, payload)
select order_id, 'brew.orders.v1', 'order.created', uuid,
       jsonb_build_object('order_id', order_id)
           || '{"type": "order.created", "version": 1, "total_minor": 420, "currency": "EUR",
                "lines": [{"sku": "latte", "quantity": 1, "unit_price_minor": 420}]}'
  from seeded;
