-- When an order last got the second of its two answers. Admission takes that as progress. See src/admission/rules.rs.
alter table pipeline_probe add column answered_at timestamptz not null default now();

-- The stalls that have not been added to their orders' deadlines yet, because the order was locked or its update was
-- refused. There is no foreign key, because its check would wait for the lock.
create table deadline_extensions (
    order_id bigint   not null,
    stall    interval not null,
    constraint deadline_extensions_pkey primary key (order_id)
);
