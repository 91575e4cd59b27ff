//! An unreadable record goes to the dead-letter topic, with a header that says why it failed. The records after it are
//! still applied.

use events::{header, topic::dead_letter};

use crate::fixture::{CONSUMER, Inventory, Order, order};

fn poison() -> Vec<(&'static str, Order)> {
    let good = || order(7, &[("latte", 1)]);
    let without = |name| {
        let mut order = good();
        order.headers.remove(name);
        order
    };
    let with_payload = |payload: &[u8]| Order { payload: payload.to_vec(), ..good() };
    let changed = |from: &str, to: &str| {
        let text = String::from_utf8(good().payload).unwrap();
        assert!(text.contains(from), "{text}");
        with_payload(text.replace(from, to).as_bytes())
    };
    vec![
        ("payload cannot be read", with_payload(b"\xff\xfe")),
        ("payload cannot be read", with_payload(b"")),
        ("payload cannot be read", with_payload(b"{\"type\":\"order.created\"}")),
        ("unknown currency `QQQ`", changed("EUR", "QQQ")),
        ("payload cannot be read", changed("\"total_minor\":100", "\"total_minor\":9223372036854775808")),
        // A newer order-service might change an event type's fields, or send a type that this consumer does not know.
        ("missing field `lines`", changed("\"lines\"", "\"items\"")),
        ("unknown event type `order.created.v2`", good().with(header::EVENT_TYPE, "order.created.v2")),
        ("`outbox-id` is missing", without(header::OUTBOX_ID)),
        ("`event-id` is missing", without(header::EVENT_ID)),
        ("`outbox-source` is missing", without(header::OUTBOX_SOURCE)),
        ("`event-type` is missing", without(header::EVENT_TYPE)),
        ("`outbox-id` is not a decimal number", good().with(header::OUTBOX_ID, "seven")),
        ("`event-id` is not a UUID", good().with(header::EVENT_ID, "seven")),
        ("unknown event type `order.vanished`", good().with(header::EVENT_TYPE, "order.vanished")),
        ("the payload's type is `order.created`", good().with(header::EVENT_TYPE, "stock.reserved")),
        ("different aggregates", Order { key: "order-8".to_owned(), ..good() }),
        ("different aggregates", good().with(header::AGGREGATE_ID, "order-8")),
    ]
}

#[tokio::test]
async fn malformed_records_are_dead_lettered_without_blocking_valid_ones() {
    let inventory = Inventory::new().await;
    let mut records = Vec::new();
    for (number, (_, bad)) in (100..).zip(poison()) {
        records.push(bad);
        records.push(order(number, &[("latte", 1)]));
    }
    let count = poison().len() as u64;
    inventory.send(&records).await;
    assert_eq!(inventory.consume("a").await, (count, 0, count));
    assert_eq!(inventory.effects().await.1, count as i64);

    let dead = testkit::read(&dead_letter(&inventory.topic, CONSUMER)).await;
    let reasons: Vec<&str> = dead.iter().filter_map(|record| record.header(header::DEAD_REASON)).collect();
    for (reason, _) in poison() {
        assert!(reasons.iter().any(|found| found.contains(reason)), "{reason} not in {reasons:?}");
    }
    assert_eq!(dead.len() as u64, count);
    // The offsets of dead-lettered records are committed, so the records are not consumed again.
    assert_eq!(inventory.consume("a").await, (0, 0, 0));
}

/// An older order-service sends no payment token. A newer one sends fields that this consumer does not know.
#[tokio::test]
async fn consumer_applies_events_from_older_and_newer_versions_of_order_service() {
    let inventory = Inventory::new().await;
    let changed = |number, from: &str, to: &str| {
        let good = order(number, &[("latte", 1)]);
        let text = String::from_utf8(good.payload.clone()).unwrap();
        assert!(text.contains(from), "{text}");
        Order { payload: text.replace(from, to).into_bytes(), ..good }
    };
    let older = changed(1, ",\"payment_token\":\"\"", "");
    let newer = changed(2, "\"version\":1", "\"version\":1,\"loyalty\":{\"points\":3}");
    inventory.send(&[older, newer]).await;
    assert_eq!(inventory.consume("a").await, (2, 0, 0));
    assert_eq!(inventory.effects().await, (2, 2, 2));
}

/// The consumer splits the batch to find the event that the database rejects, and applies the other events.
#[tokio::test]
async fn event_rejected_by_the_database_is_dead_lettered_and_the_others_are_applied() {
    let inventory = Inventory::new().await;
    let client = inventory.database.client().await;
    client
        .batch_execute("alter table reservations add constraint not_13 check (order_id <> 'order-13')")
        .await
        .unwrap();
    let orders: Vec<_> = (1..=40).map(|n| order(n, &[("latte", 1)])).collect();
    inventory.send(&orders).await;
    assert_eq!(inventory.consume("a").await, (39, 0, 1));
    let dead = testkit::read(&dead_letter(&inventory.topic, CONSUMER)).await;
    assert_eq!(dead[0].key, b"order-13");
    assert!(dead[0].header(header::DEAD_REASON).unwrap().contains("not_13"));
}
