//! A redelivered event has no further effect.

use crate::fixture::{Inventory, order};

#[tokio::test]
async fn replay_of_the_whole_topic_has_no_further_effect() {
    let inventory = Inventory::new().await;
    let orders: Vec<_> = (1..=200).map(|n| order(n, &[("latte", 2)])).collect();
    inventory.send(&orders).await;
    inventory.send(&orders[..50]).await;
    let before = inventory.available("latte").await;
    assert_eq!(inventory.consume("a").await, (200, 50, 0));
    assert_eq!(inventory.available("latte").await, before - 400);
    let effects = inventory.effects().await;
    assert_eq!(effects, (200, 200, 200));

    // A new consumer group starts at the first record.
    assert_eq!(inventory.consume("b").await, (0, 250, 0));
    assert_eq!(inventory.available("latte").await, before - 400);
    assert_eq!(inventory.effects().await, effects);
    assert_eq!(inventory.consume("b").await, (0, 0, 0));
}

#[tokio::test]
async fn two_consumer_groups_that_share_an_inbox_apply_each_event_once() {
    let inventory = Inventory::new().await;
    let orders: Vec<_> = (1..=500).map(|n| order(n, &[("latte", 1), ("mocha", 1)])).collect();
    inventory.send(&orders).await;
    let before = inventory.available("latte").await;
    let (one, two) = tokio::join!(inventory.consume("a"), async {
        let replay = inventory.consume("b").await;
        assert_eq!(replay.2, 0);
        replay
    });
    // Both groups read the same events concurrently, and exactly one of them applies each event.
    assert_eq!(one.0 + two.0, 500);
    assert_eq!(one.1 + two.1, 500);
    assert_eq!(inventory.available("latte").await, before - 500);
    assert_eq!(inventory.effects().await, (500, 500, 500));
}
