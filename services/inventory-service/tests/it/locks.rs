//! Batches lock rows in a fixed order, so they do not deadlock. If another Postgres session causes a deadlock, the
//! batch is retried.

use std::{collections::BTreeMap, time::Duration};

use events::{
    CancelReason, Envelope, Event, EventId, OrderCancelled, OrderCreated, OrderId, OrderLine, OutboxId, Sku,
};
use futures::future::join_all;
use inbox::{Accepted, Arrival};
use inventory_service::{Error, app::apply_orders};
use sea_orm::DatabaseConnection;
use uuid::Uuid;

use crate::fixture::{CONSUMER, Inventory, order};

const ROUNDS: i64 = 100;

fn created<const N: usize>(number: i64, skus: [&str; N]) -> Event {
    let line = |sku: &str| OrderLine { sku: Sku(sku.to_owned()), quantity: 1, unit_price_minor: 100 };
    Event::OrderCreated(OrderCreated {
        order_id: OrderId(number),
        version: 1,
        lines: skus.map(line).to_vec(),
        total_minor: 200,
        currency: "EUR".to_owned(),
        payment_token: String::new(),
    })
}

fn cancelled(number: i64) -> Event {
    let reason = CancelReason::Requested;
    Event::OrderCancelled(OrderCancelled { order_id: OrderId(number), version: 2, reason })
}

async fn apply<const N: usize>(pool: &DatabaseConnection, events: [Event; N]) {
    let envelope = |event: &Event| Envelope {
        outbox_id: OutboxId(1),
        source: "order-service".to_owned(),
        event_id: EventId(Uuid::new_v4()),
        event_type: event.event_type().to_owned(),
        aggregate_id: event.order_id().to_string(),
        trace: BTreeMap::new(),
    };
    let envelopes: Vec<Envelope> = events.iter().map(envelope).collect();
    let arrived = |envelope| Arrival { envelope, first_place: None };
    let batch: Vec<(Arrival<'_>, &Event)> = envelopes.iter().map(arrived).zip(&events).collect();
    // Call the use case directly, because the Kafka consumer would retry a deadlocked batch and so hide the deadlock.
    let accepted = loop {
        match apply_orders(pool, CONSUMER, "answers", &batch).await {
            Err(Error::Overtaken) => {}
            ended => break ended.unwrap(),
        }
    };
    assert!(accepted.iter().all(|one| *one == Accepted::New));
}

/// Each round runs four concurrent batches on the same two orders. Two batches create the orders, and two cancel them.
/// Within each pair, the batches list the orders in opposite sequence. The two orders also list their SKUs in opposite
/// sequence.
#[tokio::test]
async fn concurrent_batches_for_the_same_orders_do_not_deadlock() {
    let inventory = Inventory::new().await;
    let pool = inventory.database.pool().await;
    let before = (inventory.available("latte").await, inventory.available("mocha").await);
    for round in 0..ROUNDS {
        let (one, two) = (round * 2 + 1, round * 2 + 2);
        tokio::join!(
            apply(&pool, [created(one, ["latte", "mocha"]), created(two, ["mocha", "latte"])]),
            apply(&pool, [created(two, ["mocha", "latte"]), created(one, ["latte", "mocha"])]),
            apply(&pool, [cancelled(two), cancelled(one)]),
            apply(&pool, [cancelled(one), cancelled(two)]),
        );
    }
    assert_eq!((inventory.available("latte").await, inventory.available("mocha").await), before);
    let released = "select count(*) from reservations where status = 'released'";
    assert_eq!(inventory.database.number(released).await, ROUNDS * 2);
}

/// A batch first reads the stock without a lock, so it must check the stock levels again after locking them. The test
/// places 20 orders for one panettone each. Five are in stock, so exactly five orders may be reserved.
#[tokio::test]
async fn concurrent_batches_do_not_reserve_more_items_than_are_in_stock() {
    let inventory = Inventory::new().await;
    let pool = inventory.database.pool().await;
    let orders =
        (1..=10).map(|n| apply(&pool, [created(n * 2, ["panettone"]), created(n * 2 + 1, ["panettone"])]));
    join_all(orders).await;
    assert_eq!(inventory.available("panettone").await, 0);
    assert_eq!(inventory.effects().await, (20, 5, 20));
    let answers = "select count(*) from outbox where event_type = 'stock.reserved'";
    assert_eq!(inventory.database.number(answers).await, 5);
}

/// An operator's session and the consumer lock two stock rows in opposite order. Postgres resolves the deadlock by
/// aborting the consumer's transaction.
#[tokio::test]
async fn consumer_retries_the_whole_batch_after_postgres_aborts_it_for_a_deadlock() {
    let inventory = Inventory::new().await;
    let mut operator = inventory.database.client().await;
    let tx = operator.transaction().await.unwrap();
    // Postgres aborts the transaction that detects the deadlock first. The consumer checks for deadlocks after the
    // default of one second. Delay the operator's check to 60 seconds, so that the consumer detects the deadlock first
    // and is aborted.
    tx.batch_execute("set local deadlock_timeout = '60s'").await.unwrap();
    tx.batch_execute("select from stock where sku = 'mocha' for update").await.unwrap();

    inventory.send(&[order(1, &[("latte", 1), ("mocha", 1)]), order(2, &[("latte", 1)])]).await;
    let before = inventory.available("latte").await;
    let deadlock = async {
        let waits = "select count(*) from pg_locks l join pg_stat_activity a using (pid)
                      where a.datname = current_database() and not l.granted";
        testkit::until("the consumer to wait for mocha", async || {
            (inventory.database.number(waits).await > 0).then_some(())
        })
        .await;
        tokio::time::timeout(
            Duration::from_secs(20),
            tx.batch_execute("select from stock where sku = 'latte' for update"),
        )
        .await
        .expect("Postgres to abort the consumer's transaction")
        .unwrap();
        tx.commit().await.unwrap();
    };
    let (counts, ()) = tokio::join!(inventory.consume("a"), deadlock);
    assert_eq!(counts, (2, 0, 0));
    assert_eq!(inventory.available("latte").await, before - 2);
    assert_eq!(inventory.effects().await, (2, 2, 2));
}
