insert into reservations (order_id, status, version) select order_id, 'committed', 2 from seeded;

insert into reservation_lines (order_id, sku, quantity) select order_id, 'latte', 1 from seeded;

-- Record one restock of as many units as these orders took, so that the stock figures still add up.
insert into restocks (idempotency_key, sku, quantity) select gen_random_uuid(), 'latte', count(*) from seeded;
