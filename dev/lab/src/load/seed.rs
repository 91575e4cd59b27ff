//! Fills a running shop's databases with completed orders, so that the shop can be measured with large tables.
//!
//! Each order gets rows in every service's tables, but only one event, `order.created`. The publishers send that event.
//! The consumers skip it as a duplicate, because this module has already recorded it in their inbox tables. The data
//! therefore stays consistent, and `brewctl verify` still passes.

use std::time::{Duration, Instant};

use anyhow::ensure;
use futures::future::try_join_all;
use local_dev::{local::State, profile::kafka_options};
use messaging::group::Group;
use operations::shop::{GATEWAY, INVENTORY, ORDERS, PAYMENTS};
use telemetry::output::note;

const CATCH_UP_LIMIT: Duration = Duration::from_secs(1800);

pub(crate) async fn store_orders(state: &State, count: u32) -> anyhow::Result<()> {
    note(format_args!("storing {count} completed orders ..."));
    let orders = state.open(ORDERS).await?;
    // The first insert into `orders` after a Postgres restart or restore fires a trigger that may advance the id
    // sequence. Fire the trigger now with an insert of no rows, so that the sequence does not jump after the order ids
    // are reserved below.
    orders.batch_execute("insert into orders (customer) select '' where false").await?;
    let reserve = format!("select setval('orders_id_seq', nextval('orders_id_seq') + {count} - 1)");
    let last: i64 = orders.query_one(&reserve, &[]).await?.try_get(0)?;
    let view = format!(
        "create temporary view seeded as
         select n, 'order-' || n as order_id, lpad(to_hex(n), 32, '0')::uuid as uuid
           from generate_series({last} - {count} + 1, {last}::bigint) n;"
    );
    let fill = async |(database, sql): (&str, &str)| {
        anyhow::Ok(state.open(database).await?.batch_execute(&format!("{view}{sql}")).await?)
    };
    // Insert the inbox rows before the events, so that the consumers skip the events. Each inbox row holds the outbox
    // id that its event will get.
    let next_event = "select case when is_called then last_value + 1 else last_value end from outbox_id_seq";
    let first_event: i64 = orders.query_one(next_event, &[]).await?.try_get(0)?;
    let with_inbox = |consumer: &str, sql: &str| {
        format!(
        "insert into processed_outbox_ids (outbox_id, source, event_id, consumer)
         select {first_event} + n - ({last} - {count} + 1), 'order-service', uuid, '{consumer}' from seeded;{sql}"
    )
    };
    try_join_all(
        [
            (INVENTORY, with_inbox("inventory-service", include_str!("seed/inventory.sql")).as_str()),
            (PAYMENTS, with_inbox("payment-service", include_str!("seed/payments.sql")).as_str()),
            (GATEWAY, include_str!("seed/gateway.sql")),
        ]
        .map(&fill),
    )
    .await?;
    fill((ORDERS, include_str!("seed/orders.sql"))).await?;

    note("waiting for their events to be published and consumed ...");
    let (began, topics) = (Instant::now(), [events::topic::ORDERS.to_owned()]);
    for consumer in ["inventory-service", "payment-service"] {
        let group = Group::new(&kafka_options(state.brokers()?)?, consumer)?;
        while !group.committed(&topics).await?.offsets.has_reached(&group.ends(&topics).await?)
            || outbox::admin::status(&orders).await?.pending > 0
        {
            ensure!(
                began.elapsed() < CATCH_UP_LIMIT,
                "{consumer} has not consumed the stored orders' events"
            );
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
    for database in [ORDERS, INVENTORY, PAYMENTS, GATEWAY] {
        state.open(database).await?.batch_execute("vacuum analyze").await?;
    }
    Ok(orders.batch_execute("checkpoint").await?)
}
