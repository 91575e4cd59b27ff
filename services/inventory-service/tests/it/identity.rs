//! Tests how the inbox recognizes duplicates. Two different events can have the same outbox id, and both must be
//! applied.

use events::header;

use crate::fixture::{Inventory, order};

#[tokio::test]
async fn consumer_applies_events_from_two_outboxes_that_use_the_same_outbox_ids() {
    let inventory = Inventory::new().await;
    let web: Vec<_> = (1..=20).map(|n| order(n, &[("latte", 1)])).collect();
    let kiosk: Vec<_> = (1..=20)
        .map(|n| {
            order(1000 + n, &[("latte", 1)])
                .with(header::OUTBOX_SOURCE, "kiosk-service")
                .with(header::OUTBOX_ID, &n.to_string())
        })
        .collect();
    inventory.send(&web).await;
    inventory.send(&kiosk).await;
    assert_eq!(inventory.consume("a").await, (40, 0, 0));
    assert_eq!(inventory.effects().await, (40, 40, 40));
}

/// After a restore from a backup, the database gives new events the same outbox ids as earlier events.
#[tokio::test]
async fn consumer_applies_new_events_whose_outbox_ids_were_reused_after_a_restore() {
    let inventory = Inventory::new().await;
    let before: Vec<_> = (1..=20).map(|n| order(n, &[("latte", 1)])).collect();
    inventory.send(&before).await;
    assert_eq!(inventory.consume("a").await, (20, 0, 0));
    let after: Vec<_> =
        (11..=30).map(|n| order(1000 + n, &[("latte", 1)]).with(header::OUTBOX_ID, &n.to_string())).collect();
    inventory.send(&after).await;
    assert_eq!(inventory.consume("a").await, (20, 0, 0));
    assert_eq!(inventory.effects().await, (40, 40, 40));
}

/// The inbox accepts both events, because their event ids differ. The second event still reserves nothing, because the
/// order's reservation already exists.
#[tokio::test]
async fn two_order_created_events_for_one_order_reserve_stock_only_once() {
    let inventory = Inventory::new().await;
    inventory.send(&[order(1, &[("latte", 1)]), order(1, &[("latte", 1)])]).await;
    let before = inventory.available("latte").await;
    assert_eq!(inventory.consume("a").await.0, 2);
    assert_eq!(inventory.available("latte").await, before - 1);
    assert_eq!(inventory.effects().await, (1, 1, 1));
}
