-- A database that has gone back in time would issue order numbers again. Orders must be accepted before the restore check
-- can reach Kafka, so in any doubt the numbers skip ahead to a range that follows from the clock.

-- The incarnation in which the sequence is known to be ahead of every number ever issued. The table is unlogged, so a
-- crash, a failover and a physical restore all empty it.
create unlogged table order_numbering (incarnation text not null);

-- A database that has orders may be a restored backup of an earlier release. The first restore check decides.
insert into order_numbering
select case when exists (select from orders) then split_part(database_incarnation(), '@', 1)
            else database_incarnation() end;

-- Ten thousand numbers for each second since 2026 is more than the shop can have issued.
create function skip_order_numbers() returns void language plpgsql as $$
declare
    unused bigint := extract(epoch from clock_timestamp() - timestamptz '2026-01-01 00:00+00') * 10000;
begin
    unused := greatest(unused, (select max(id) from orders));
    perform setval('orders_id_seq', unused) from orders_id_seq where last_value < unused;
    delete from order_numbering;
    insert into order_numbering values (database_incarnation());
end
$$;

-- A trigger also covers instances of the earlier release.
create function check_order_numbers() returns trigger language plpgsql as $$
begin
    if not exists (select from order_numbering where incarnation = database_incarnation()) then
        lock table order_numbering in exclusive mode;
        perform skip_order_numbers()
          where not exists (select from order_numbering where incarnation = database_incarnation());
    end if;
    return null;
end
$$;

create trigger check_order_numbers before insert on orders for each statement execute function check_order_numbers();

-- Whether the order was rebuilt from Kafka. order-service names this column in every insert, so it refuses orders on a
-- restored table that lacks the trigger.
alter table orders add column recovered boolean not null default false;
