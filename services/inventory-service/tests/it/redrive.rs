//! Tests redriving, which sends dead letters back to their original topic. An event takes effect once, no matter how
//! often it is redriven. With the setting `consumer.dead_letter_aggregates_wait`, each aggregate's events also stay in
//! order.

use std::{collections::BTreeMap, time::Duration};

use events::{CancelReason, Event, OrderCancelled, OrderConfirmed, OrderId, header, topic::dead_letter};
use messaging::dead_letter::{DeadLetter, redrive};

use crate::fixture::{CONSUMER, Counts, Inventory, Order, order};

const TIMEOUT: Duration = Duration::from_secs(30);

impl Inventory {
    /// Adds a constraint that rejects the reservation of order 13.
    async fn reject_order_13(&self) {
        let sql = "alter table reservations add constraint not_13 check (order_id <> 'order-13')";
        self.database.client().await.batch_execute(sql).await.unwrap();
    }

    async fn accept_order_13(&self) {
        let sql = "alter table reservations drop constraint not_13";
        self.database.client().await.batch_execute(sql).await.unwrap();
    }

    /// Consumes to the end of the topic with `dead_letter_aggregates_wait` on. A dead letter then blocks the later
    /// events of its aggregate.
    async fn consume_in_order(&self) -> Counts {
        let mut settings = self.settings("a");
        settings.consumer.dead_letter_aggregates_wait = true;
        self.consume_with(settings).await
    }

    /// Returns the latest dead letter of each record.
    async fn read_dead_letters(&self) -> Vec<DeadLetter> {
        let records = testkit::read(&dead_letter(&self.topic, CONSUMER)).await;
        let letters = records.into_iter().map(|record| DeadLetter::read(record).unwrap());
        BTreeMap::from_iter(letters.map(|letter| (letter.first_place.clone(), letter)))
            .into_values()
            .collect()
    }

    async fn redrive(&self, dead: &[DeadLetter]) {
        let outcome = redrive(&testkit::kafka(), &self.topic, dead, TIMEOUT).await.unwrap();
        assert_eq!(outcome.acks.iter().flatten().count(), dead.len(), "{outcome:?}");
    }

    async fn waiting(&self) -> i64 {
        self.database.number("select count(*) from dead_letter_waits").await
    }

    async fn answers(&self) -> Vec<String> {
        let client = self.database.client().await;
        let sql = "select event_type from outbox where aggregate_id = 'order-13' order by id";
        client.query(sql, &[]).await.unwrap().iter().map(|row| row.get(0)).collect()
    }
}

fn later_event(outbox_id: i64, event: &Event) -> Order {
    Order { payload: serde_json::to_vec(event).unwrap(), ..order(13, &[]) }
        .with(header::OUTBOX_ID, &outbox_id.to_string())
        .with(header::EVENT_TYPE, event.event_type())
}

fn confirmed() -> Order {
    let (order_id, currency) = (OrderId(13), "EUR".to_owned());
    later_event(
        14,
        &Event::OrderConfirmed(OrderConfirmed { order_id, version: 2, total_minor: 100, currency }),
    )
}

fn cancelled() -> Order {
    let (order_id, reason) = (OrderId(13), CancelReason::Requested);
    later_event(15, &Event::OrderCancelled(OrderCancelled { order_id, version: 3, reason }))
}

#[tokio::test]
async fn dead_letter_takes_effect_once_even_if_it_is_redriven_twice() {
    let inventory = Inventory::new().await;
    inventory.reject_order_13().await;
    let orders: Vec<_> = (1..=20).map(|n| order(n, &[("latte", 1)])).collect();
    inventory.send(&orders).await;
    let before = inventory.available("latte").await;
    assert_eq!(inventory.consume("a").await, (19, 0, 1));
    inventory.accept_order_13().await;

    let dead = inventory.read_dead_letters().await;
    assert_eq!(dead.len(), 1);
    inventory.redrive(&dead[..1]).await;
    // Redrive the record again. An operator would do this if the first redrive had crashed before recording its
    // progress. The second copy is skipped as a duplicate.
    inventory.redrive(&dead[..1]).await;
    assert_eq!(inventory.consume("a").await, (1, 1, 0));
    assert_eq!(inventory.effects().await, (20, 20, 20));
    assert_eq!(inventory.available("latte").await, before - 20);
    // The stock event continues the trace of the original record.
    let trace =
        "select count(*) from outbox where aggregate_id = 'order-13' and headers->>'traceparent' is not null";
    assert_eq!(inventory.database.number(trace).await, 1);
}

#[tokio::test]
async fn events_blocked_behind_a_dead_letter_are_applied_in_order_after_a_redrive() {
    let inventory = Inventory::new().await;
    inventory.reject_order_13().await;
    inventory.send(&[order(13, &[("latte", 1)]), confirmed(), order(16, &[("latte", 1)])]).await;
    // Order 16 is applied. Order 13's `order.created` fails and becomes a dead letter. Its `order.confirmed` is
    // blocked, and becomes a dead letter too.
    assert_eq!(inventory.consume_in_order().await, (1, 0, 2));
    let dead = inventory.read_dead_letters().await;
    let reasons: Vec<&str> = dead.iter().map(|record| record.reason.as_str()).collect();
    assert!(reasons[0].contains("not_13"), "{reasons:?}");
    assert_eq!(reasons[1], format!("waits behind outbox-id 13, {}", dead[0].origin));

    // The database still rejects order 13, so both redriven records are dead-lettered again, in the same sequence.
    inventory.redrive(&dead).await;
    assert_eq!(inventory.consume_in_order().await, (0, 0, 2));
    assert_eq!((inventory.waiting().await, inventory.read_dead_letters().await.len()), (2, 2));

    // Order 13's events now arrive in this sequence: the redriven `order.created`, a new cancellation, and the redriven
    // confirmation. The cancellation must not be applied before the confirmation.
    inventory.accept_order_13().await;
    let dead = inventory.read_dead_letters().await;
    inventory.redrive(&dead[..1]).await;
    inventory.send(&[cancelled(), order(17, &[("latte", 1)])]).await;
    inventory.redrive(&dead[1..2]).await;
    // The number of duplicates depends on where the batches end.
    let counts = inventory.consume_in_order().await;
    assert!(matches!(counts, (4, _, 0)), "{counts:?}");
    assert_eq!(inventory.answers().await, ["stock.reserved", "stock.committed", "stock.released"]);
    assert_eq!(inventory.waiting().await, 0);
}

#[tokio::test]
async fn one_redrive_frees_an_aggregate_that_keeps_getting_events() {
    let inventory = Inventory::new().await;
    inventory.reject_order_13().await;
    inventory.send(&[order(13, &[("latte", 1)])]).await;
    assert_eq!(inventory.consume_in_order().await, (0, 0, 1));
    inventory.accept_order_13().await;

    // The confirmation arrives too late for the redrive, but before the redriven copy.
    let dead = inventory.read_dead_letters().await;
    inventory.send(&[confirmed()]).await;
    inventory.redrive(&dead[..1]).await;
    inventory.send(&[cancelled()]).await;
    inventory.consume_in_order().await;

    assert_eq!(inventory.answers().await, ["stock.reserved", "stock.committed", "stock.released"]);
    assert_eq!(inventory.waiting().await, 0);
}

/// A record with an unreadable payload also blocks the later records of its aggregate, provided that the record key
/// holds an aggregate id.
#[tokio::test]
async fn unreadable_record_blocks_the_later_records_of_its_aggregate() {
    let inventory = Inventory::new().await;
    let unreadable = Order { payload: b"{".to_vec(), ..order(13, &[]) };
    let before = order(13, &[("latte", 1)]);
    // All three records are in one batch. The record before the unreadable one is not blocked.
    inventory.send(&[before, unreadable, cancelled()]).await;
    assert_eq!(inventory.consume_in_order().await, (1, 0, 2));
    assert_eq!(inventory.answers().await, ["stock.reserved"]);
    assert_eq!(inventory.waiting().await, 2);
    assert_eq!(inventory.read_dead_letters().await.len(), 2);
}
