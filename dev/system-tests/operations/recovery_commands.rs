//! `brewctl outbox republish`, `brewctl reconcile` and `brewctl dlq release`.

use std::time::Duration;

use events::topic;

use crate::shop::{INVENTORY, ORDERS, Shop};

#[tokio::test]
async fn outbox_republish_sends_only_the_selected_rows_to_kafka_again() {
    let shop = Shop::open().await;
    shop.customers.load(4, Duration::from_millis(100)).await;
    shop.assert_all_complete(4).await;
    let before = testkit::read(topic::ORDERS).await.len();
    for (selection, rows) in [
        ("--topic brew.orders.v1", 12),
        ("--topic other", 0),
        ("--since 1h --aggregate order-2", 3),
        ("--until 2026-01-01T00:00:00+02:00", 0),
    ] {
        let printed = shop.brew(&format!("outbox republish --dry-run {selection}")).await;
        assert_eq!(printed, format!("would republish {rows} row(s)\n"));
    }
    for invalid in ["--why unselected", "--topic without-a-reason", "--since yesterday --why x"] {
        assert!(!shop.try_brew(&format!("outbox republish {invalid}")).await.status.success());
    }
    assert_eq!(shop.count(ORDERS, "outbox_decisions").await, 0);

    assert_eq!(shop.brew("outbox republish --aggregate order-2 --why lost").await, "republishing 3 row(s)\n");
    shop.assert_all_complete(4).await;
    let records = testkit::read(topic::ORDERS).await;
    assert_eq!(records.len(), before + 3);
    let types: Vec<_> = records
        .iter()
        .filter(|one| one.key == b"order-2")
        .filter_map(|one| one.header("event-type"))
        .collect();
    assert!(types.ends_with(&["order.created", "order.confirmed", "order.completed"]), "{types:?}");
    assert_eq!(shop.count(ORDERS, "outbox_decisions where action = 'republish' and why = 'lost'").await, 1);

    shop.execute(INVENTORY, "delete from reservations where order_id = 'order-3'").await;
    let report = shop.try_brew("reconcile --dry-run").await;
    assert_eq!(report.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&report.stdout).contains("order-3: order_service has it as committed"));
}

#[tokio::test]
async fn dlq_release_unblocks_an_aggregate_whose_dead_letter_has_expired_from_kafka() {
    let mut shop = Shop::open().await;
    shop.start(INVENTORY, &[("BREW__CONSUMER__DEAD_LETTER_AGGREGATES_WAIT", "true")]).await;
    // Simulate a dead letter that Kafka's retention has deleted. The consumer blocks the aggregate's later events until
    // that dead letter is resolved, but Kafka no longer has it.
    let partition = messaging::Partitioner::default().partition_of(b"order-1", 6);
    let wait = format!(
        "insert into dead_letter_waits values ('{INVENTORY}', 'brew.orders.v1', 'order-1', {partition}, -1)"
    );
    shop.execute(INVENTORY, &wait).await;
    shop.customers.place("latte", "tok_good").await;
    let dead_letters = topic::dead_letter(topic::ORDERS, INVENTORY);
    testkit::until("the blocked record", async || testkit::read(&dead_letters).await.pop()).await;

    assert!(shop.brew("dlq release --key order-1 --dry-run").await.starts_with("would release order-1"));
    assert_eq!(shop.brew("dlq release --key order-1 --why expired").await.lines().count(), 1);
    assert!(!shop.try_brew("dlq release --key order-1 --why again").await.status.success());
    shop.brew("dlq redrive --key order-1").await;
    shop.assert_all_complete(1).await;
    assert_eq!(
        shop.count(INVENTORY, "dead_letter_decisions where action = 'release' and why = 'expired'").await,
        1
    );
}
