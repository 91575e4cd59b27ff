//! Tests how much work the restore check does after a clean restart of Postgres, which loses nothing.

use std::time::Duration;

use events::{Place, header};
use messaging::{Headers, Record, producer::Producer};

use crate::shop::{INVENTORY, ORDERS, PAYMENTS, Shop};

/// This has the same effect on a service as a restart of its database.
const REQUEST_CHECK: &str = "update restore_check set incarnation = null";

fn dead_letter<'a>(key: &'a [u8], outbox_id: i64, origin: &Place) -> Record<'a> {
    let headers = Headers::default()
        .with(header::OUTBOX_ID, outbox_id.to_string())
        .with(header::DEAD_REASON, "test")
        .with(header::DEAD_AT, "2026-01-01T00:00:00Z")
        .with(header::DEAD_ORIGIN, origin.to_string())
        .with(header::DEAD_CONSUMER, "payment-service");
    Record::new("brew.orders.v1.payment-service.dlq", key, b"?", headers)
}

#[tokio::test]
async fn payment_service_replays_a_backlog_in_batches() {
    let mut shop = Shop::open().await;
    shop.await_count(PAYMENTS, "restore_check where restore_check_passed()", 1).await;
    shop.stop(PAYMENTS).await;
    shop.customers.load(300, Duration::from_secs(1)).await;
    shop.await_count(ORDERS, "outbox where published_at is null", 0).await;
    let count_inserts = "
        create table insert_statements ();
        create function count_insert() returns trigger language plpgsql
            as 'begin insert into insert_statements default values; return null; end';
        create trigger count_insert after insert on payments for each statement execute function count_insert();";
    shop.execute(PAYMENTS, &format!("{count_inserts} {REQUEST_CHECK}")).await;

    shop.start(PAYMENTS, &[]).await;
    shop.await_count(PAYMENTS, "restore_check where restore_check_passed()", 1).await;
    let statements = shop.count(PAYMENTS, "insert_statements").await;
    assert_eq!(shop.count(PAYMENTS, "payments").await, 300);
    assert!(statements < 100, "{statements} statements");
    shop.assert_all_complete(300).await;
}

#[tokio::test]
async fn checkpoint_moves_past_old_dead_letters_and_stays_there_after_a_check() {
    let (shop, timeout) = (Shop::open().await, Duration::from_secs(30));
    let unreadable = Record::new("brew.orders.v1", b"k", b"?", Headers::default());
    let mut producer = Producer::connect(&testkit::kafka(), "test", timeout).await.unwrap();
    assert_eq!(producer.send(vec![unreadable; 20], tokio::time::Instant::now() + timeout).await.why(), None);
    let past_all = "restore_check
        where restore_check_passed()
          and (select sum(value::int) from jsonb_each_text(checkpoint -> 'brew.orders.v1.inventory-service.dlq')) = 20";
    shop.await_count(INVENTORY, past_all, 1).await;

    shop.execute(INVENTORY, REQUEST_CHECK).await;
    shop.await_count(INVENTORY, "restore_check where restore_check_passed()", 1).await;
    assert_eq!(shop.count(INVENTORY, past_all).await, 1);
    assert_eq!(shop.count(INVENTORY, "restore_findings").await, 0);
}

#[tokio::test]
async fn replay_in_several_passes_skips_exactly_the_consumed_dead_letters() {
    let mut shop = Shop::open().await;
    shop.await_count(PAYMENTS, "restore_check where restore_check_passed()", 1).await;
    shop.stop(PAYMENTS).await;
    shop.customers.load(60, Duration::from_secs(1)).await;
    shop.await_count(ORDERS, "outbox where published_at is null", 0).await;
    let timeout = Duration::from_secs(30);
    let mut producer = Producer::connect(&testkit::kafka(), "test", timeout).await.unwrap();
    let mut orders = testkit::read("brew.orders.v1").await;
    orders.retain(|record| record.header("event-type") == Some("order.created"));
    for (number, order) in orders.iter().enumerate() {
        // Every third order is a dead letter. The other ids imitate records of earlier topics with this name.
        let ids = (1000..3000).chain(order.outbox_id().filter(|_| number % 3 == 0));
        let letters: Vec<_> = ids.map(|id| dead_letter(b"k", id, &order.place())).collect();
        assert_eq!(producer.send(letters, tokio::time::Instant::now() + timeout).await.why(), None);
    }
    // The consumer would read the last partition's dead letters again, so the check must replay them.
    let group = messaging::group::Group::new(&testkit::kafka(), &shop.group(PAYMENTS)).unwrap();
    let ends = group.ends(&["brew.orders.v1".to_owned()]).await.unwrap();
    let consumed =
        ends.iter().map(|(topic, partition, end)| (topic, partition, if partition == 5 { 0 } else { end }));
    testkit::commit(&group, consumed.collect(), "").await;
    let unconsumed_letters = orders.iter().step_by(3).filter(|order| order.partition == 5).count() as i64;
    assert!(unconsumed_letters > 0);

    let mark_replays = "alter table payments add is_replayed boolean default (not restore_check_passed());";
    shop.execute(PAYMENTS, &format!("{mark_replays} {REQUEST_CHECK}")).await;

    shop.start(PAYMENTS, &[]).await;
    shop.await_count(PAYMENTS, "restore_check where restore_check_passed()", 1).await;
    assert_eq!(shop.count(PAYMENTS, "payments where is_replayed").await, 40 + unconsumed_letters);
}

#[tokio::test]
async fn memory_of_the_check_does_not_grow_with_the_number_of_dead_letters() {
    if !testkit::can_measure_memory() {
        return;
    }
    let shop = Shop::open().await;
    let keys: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    let peak_mb_after = async |ids: std::ops::Range<i64>| {
        for chunk in Vec::from_iter(ids).chunks(20_000) {
            let letters = chunk.iter().zip(keys.iter().cycle()).map(|(id, key)| {
                let origin = Place { topic: "brew.orders.v1".to_owned(), partition: 0, offset: *id };
                dead_letter(key.as_bytes(), *id, &origin)
            });
            testkit::send(&testkit::kafka(), letters.collect()).await;
        }
        shop.execute(PAYMENTS, &format!("{REQUEST_CHECK}, checkpoint = null")).await;
        shop.await_count(PAYMENTS, "restore_check where restore_check_passed()", 1).await;
        shop.peak_resident_mb(PAYMENTS)
    };

    let few = peak_mb_after(0..20_000).await;
    let many = peak_mb_after(20_000..500_000).await;
    println!("{few} MB with 20,000 dead letters, and {many} MB with 500,000");
    assert!(many < few + 20);
}
