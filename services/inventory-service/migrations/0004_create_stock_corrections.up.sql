-- Stock changes of the events that a restore check has adopted so far. Kafka does not order events across partitions, so
-- only their sum is applied to `stock`. The table is empty between checks.
create table stock_corrections (
    sku    text   not null,
    change bigint not null,
    constraint stock_corrections_pkey primary key (sku)
);
