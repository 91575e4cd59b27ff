//! Batches lock rows in a fixed order, so they do not deadlock. If another Postgres session causes a deadlock, the
//! batch is retried.

use std::{num::NonZeroUsize, sync::Arc, time::Duration};

use events::{CancelReason, Event, OrderCancelled, OrderCreated, OrderId, OrderLine, Sku};
use futures::future::join_all;
use inventory_service::{Options, Tally, serve};
use messaging::KafkaOptions;
use testkit::ShopRecord;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::fixture::{CONSUMER, Inventory, order};

const ROUNDS: i64 = 100;

fn created<const N: usize>(number: i64, skus: [&str; N]) -> Event {
    let line = |sku: &str| OrderLine { sku: Sku(sku.to_owned()), quantity: 1, unit_price_minor: 100 };
    Event::OrderCreated(OrderCreated {
        order_id: OrderId(number),
        version: 1,
        customer: None,
        idempotency_key: None,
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

/// Four services on one database. Each reads its own topic of one partition, so that they can meet on the same order.
struct Replicas {
    topics: Vec<String>,
    running: Vec<JoinHandle<Result<Arc<Tally>, shop_service::ServeError>>>,
    shutdown: CancellationToken,
    sent: u128,
}

impl Replicas {
    async fn start(inventory: &Inventory) -> Self {
        let kafka = KafkaOptions { partitions: 1, ..testkit::kafka() };
        let topics = join_all([(); 4].map(|()| testkit::topic(&kafka, Some(CONSUMER)))).await;
        let shutdown = CancellationToken::new();

        let start = |topic: &String| {
            let mut settings = inventory.settings(topic);
            settings.kafka = kafka.clone();
            settings.consumer.topics = vec![topic.clone()];
            settings.consumer.members = NonZeroUsize::MIN;
            settings.consumer.batch_wait_ms = 1;
            tokio::spawn(serve(settings, Options::default(), shutdown.clone()))
        };
        Self { running: topics.iter().map(start).collect(), topics, shutdown, sent: 0 }
    }

    /// Returns the records that give each replica one of `batches`.
    fn records<const N: usize>(&mut self, batches: [[Event; N]; 4]) -> Vec<ShopRecord> {
        let mut records = Vec::new();
        for (topic, batch) in self.topics.iter().zip(&batches) {
            for event in batch {
                self.sent += 1;
                records.push(ShopRecord::new(topic, self.sent, event));
            }
        }
        records
    }

    /// A consumer retries a deadlocked batch, so only Postgres's counter shows it. Sessions report to it as they end.
    async fn stop_and_count_deadlocks(self, inventory: &Inventory) -> i64 {
        self.shutdown.cancel();
        for running in self.running {
            running.await.unwrap().unwrap();
        }

        let database = &inventory.database;
        let sessions = "select count(*) from pg_stat_activity
                         where datname = current_database() and application_name = 'brew-service'";
        testkit::until("the sessions to end", async || (database.number(sessions).await == 0).then_some(()))
            .await;
        database.number("select deadlocks from pg_stat_database where datname = current_database()").await
    }
}

/// Each round runs four concurrent batches on the same two orders. Two batches create the orders, and two cancel them.
/// Within each pair, the batches list the orders in opposite sequence. The two orders also list their SKUs in opposite
/// sequence.
#[tokio::test]
async fn concurrent_batches_for_the_same_orders_do_not_deadlock() {
    let inventory = Inventory::new().await;
    let mut replicas = Replicas::start(&inventory).await;
    let before = (inventory.available("latte").await, inventory.available("mocha").await);
    for round in 0..ROUNDS {
        let (one, two) = (round * 2 + 1, round * 2 + 2);
        let records = replicas.records([
            [created(one, ["latte", "mocha"]), created(two, ["mocha", "latte"])],
            [created(two, ["mocha", "latte"]), created(one, ["latte", "mocha"])],
            [cancelled(two), cancelled(one)],
            [cancelled(one), cancelled(two)],
        ]);
        testkit::deliver(&inventory.database, &records).await;
    }

    assert_eq!(replicas.stop_and_count_deadlocks(&inventory).await, 0);
    assert_eq!((inventory.available("latte").await, inventory.available("mocha").await), before);
    let released = "select count(*) from reservations where status = 'released'";
    assert_eq!(inventory.database.number(released).await, ROUNDS * 2);
}

/// A batch first reads the stock without a lock, so it must check the stock levels again after locking them. The test
/// places 20 orders for one panettone each. Five are in stock, so exactly five orders may be reserved.
#[tokio::test]
async fn concurrent_batches_do_not_reserve_more_items_than_are_in_stock() {
    let inventory = Inventory::new().await;
    let mut replicas = Replicas::start(&inventory).await;
    let blocker = inventory.database.client().await;
    blocker.batch_execute("begin; select from stock for update").await.unwrap();

    let batch = |first: i64| [0, 1, 2, 3, 4].map(|n| created(first + n, ["panettone"]));
    let records = replicas.records([1, 6, 11, 16].map(batch));
    let release = async {
        // By now, every batch has read that five are left.
        inventory.database.until_blocked(4).await;
        blocker.batch_execute("commit").await.unwrap();
    };
    tokio::join!(testkit::deliver(&inventory.database, &records), release);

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
        inventory.database.until_blocked(1).await;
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

#[tokio::test]
async fn consumer_retries_the_batch_after_a_concurrent_change_to_the_stock() {
    let inventory = Inventory::new().await;
    let blocker = inventory.database.client().await;
    blocker.batch_execute("begin; update stock set available = 0 where sku = 'latte'").await.unwrap();
    inventory.send(&[order(1, &[("latte", 1)])]).await;

    let release = async {
        inventory.database.until_blocked(1).await;
        blocker.batch_execute("commit").await.unwrap();
    };
    let (counts, ()) = tokio::join!(inventory.consume("a"), release);

    assert_eq!(counts, (1, 0, 0));
    assert_eq!(inventory.effects().await, (1, 0, 1));
}
