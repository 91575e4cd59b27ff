//! Tests that a blocked aggregate's records are applied in their original order, whatever order they arrive in. A dead
//! letter blocks the later records of its aggregate. To *redrive* a dead letter is to publish it again.

use database::Decider;
use events::{Envelope, Place};
use inbox::{
    Accepted, Arrival,
    decisions::{Action, DeadLetter, blocked_aggregates, record_decision},
    holds::{make_holds_old, record_dead_letter},
    migrations,
};
use sea_orm::{DatabaseConnection, TransactionTrait};
use testkit::TestDatabase;

use crate::envelope;

const CONSUMER: &str = "c";
const TOPIC: &str = "orders";

fn place(offset: i64) -> Place {
    Place { topic: TOPIC.to_owned(), partition: 0, offset }
}

/// Accepts and commits one batch of `order-1` events, which were first published at `offsets`. In the result, `+` is a
/// new event, `=` is a duplicate, and a number is the offset of the dead letter that blocks the event.
async fn deliver(pool: &DatabaseConnection, offsets: &[i64]) -> Vec<String> {
    let events: Vec<(Envelope, Place)> = offsets
        .iter()
        .map(|offset| (envelope(*offset, "a", offset.unsigned_abs().into()), place(*offset)))
        .collect();
    let batch: Vec<Arrival<'_>> =
        events.iter().map(|(envelope, place)| Arrival::new(envelope, place, true)).collect();
    let tx = pool.begin().await.unwrap();
    let accepted = inbox::accept(&tx, CONSUMER, inbox::Identity::OutboxRow, &batch).await.unwrap();
    tx.commit().await.unwrap();
    let symbols = accepted.iter().map(|outcome| match outcome {
        Accepted::New => "+".to_owned(),
        Accepted::Known => "=".to_owned(),
        Accepted::Waits(blocker) => blocker.place.offset.to_string(),
    });
    symbols.collect()
}

async fn block_at(pool: &DatabaseConnection, offset: i64) {
    record_dead_letter(pool, CONSUMER, Some("order-1"), &place(offset), None, 0, Some(offset)).await.unwrap();
}

async fn open() -> (TestDatabase, DatabaseConnection) {
    let database = testkit::database(migrations()).await;
    let pool = database.pool().await;
    (database, pool)
}

#[tokio::test]
async fn dead_letter_blocks_only_the_later_records_of_its_aggregate() {
    let (database, pool) = open().await;
    block_at(&pool, 5).await;
    block_at(&pool, 5).await;
    assert_eq!(deliver(&pool, &[4, 6, 7]).await, ["+", "5", "5"]);
    // Record 6 is still blocked when it is delivered again.
    assert_eq!(deliver(&pool, &[4, 6]).await, ["=", "5"]);
    assert_eq!(database.number("select count(*) from dead_letter_waits").await, 3);
    // Blocked events are not recorded as processed.
    assert_eq!(database.number("select count(*) from processed_outbox_ids").await, 1);
}

/// A new record that arrives between two redriven records must be applied after both of them.
#[tokio::test]
async fn redriven_records_are_applied_in_order_before_newer_records() {
    let (database, pool) = open().await;
    block_at(&pool, 5).await;
    assert_eq!(deliver(&pool, &[6]).await, ["5"]);
    // Record 6 is redriven before record 5, so it stays blocked. Then 5 and 6 are redriven in order, and the new record
    // 9 arrives between them.
    assert_eq!(deliver(&pool, &[6]).await, ["5"]);
    assert_eq!(deliver(&pool, &[5, 9, 6]).await, ["+", "6", "+"]);
    assert_eq!(deliver(&pool, &[10]).await, ["9"]);
    // Records 5 and 6 arrive again and are skipped as duplicates. Record 9 is redriven twice and applied once.
    assert_eq!(deliver(&pool, &[5, 6, 9, 9]).await, ["=", "=", "+", "="]);
    assert_eq!(deliver(&pool, &[10, 11]).await, ["+", "+"]);
    assert_eq!(database.number("select count(*) from dead_letter_waits").await, 0);
}

#[tokio::test]
async fn aggregate_stays_blocked_if_the_consumer_rolls_back_a_redriven_record() {
    let (_database, pool) = open().await;
    block_at(&pool, 5).await;
    let (event, first) = (envelope(5, "a", 5), place(5));
    let tx = pool.begin().await.unwrap();
    let batch = [Arrival::new(&event, &first, true)];
    assert_eq!(
        inbox::accept(&tx, CONSUMER, inbox::Identity::OutboxRow, &batch).await.unwrap(),
        [Accepted::New]
    );
    tx.rollback().await.unwrap();
    assert_eq!(deliver(&pool, &[6]).await, ["5"]);
}

/// A record is unrelated if it has a different aggregate, topic, partition or consumer.
#[tokio::test]
async fn dead_letter_does_not_block_unrelated_records() {
    let (_database, pool) = open().await;
    block_at(&pool, 5).await;
    let other = Envelope { aggregate_id: "order-2".to_owned(), ..envelope(6, "a", 6) };
    let elsewhere = [Place { topic: "payments".to_owned(), ..place(7) }, Place { partition: 1, ..place(8) }];
    let (one, two) = (envelope(7, "a", 7), envelope(8, "a", 8));
    let first = place(6);
    let batch = [
        Arrival::new(&other, &first, true),
        Arrival::new(&one, &elsewhere[0], true),
        Arrival::new(&two, &elsewhere[1], true),
    ];
    let tx = pool.begin().await.unwrap();
    assert_eq!(
        inbox::accept(&tx, CONSUMER, inbox::Identity::OutboxRow, &batch).await.unwrap(),
        [Accepted::New, Accepted::New, Accepted::New]
    );
    // Another consumer in the same database is not blocked. Neither is a consumer that has blocking turned off.
    let event = envelope(9, "a", 9);
    let later = place(9);
    let batch = [Arrival::new(&event, &later, true)];
    assert_eq!(inbox::accept(&tx, "d", inbox::Identity::OutboxRow, &batch).await.unwrap(), [Accepted::New]);
    let batch = [Arrival { envelope: &event, first_place: None, redriven_from: None, partition_count: 0 }];
    assert_eq!(
        inbox::accept(&tx, CONSUMER, inbox::Identity::OutboxRow, &batch).await.unwrap(),
        [Accepted::New]
    );
}

/// The key was in partition 1 at first, then in partition 2, and is now in partition 1 again.
#[tokio::test]
async fn holds_order_a_key_across_partitions_even_if_an_old_consumer_wrote_them() {
    let (database, pool) = open().await;
    let old_holds = format!(
        "insert into dead_letter_waits (consumer, topic, aggregate_id, partition, record_offset)
         values ('{CONSUMER}', '{TOPIC}', 'order-1', 1, 50), ('{CONSUMER}', '{TOPIC}', 'order-1', 2, 0)"
    );
    database.execute(&old_holds).await;
    let is_new = async |number, partition, offset, partition_count| {
        let (event, place) = (envelope(number, "a", number as u128), Place { partition, ..place(offset) });
        let arrival = Arrival { partition_count, ..Arrival::new(&event, &place, true) };
        let tx = pool.begin().await.unwrap();
        let accepted = inbox::accept(&tx, CONSUMER, inbox::Identity::OutboxRow, &[arrival; 2]).await.unwrap();
        tx.commit().await.unwrap();
        accepted[0] == Accepted::New
    };

    assert!(!is_new(3, 1, 51, 4).await);
    assert!(!is_new(2, 2, 0, 3).await);
    assert!(is_new(1, 1, 50, 0).await);
    assert!(!is_new(3, 1, 51, 4).await);
    assert!(is_new(2, 2, 0, 3).await);
    assert!(is_new(3, 1, 51, 4).await);
}

/// In contrast, the aggregate stays blocked when a redrive is recorded, because the record has not been applied yet.
#[tokio::test]
async fn aggregate_is_unblocked_when_its_dead_letter_is_discarded() {
    let (database, pool) = open().await;
    let mut client = database.client().await;
    block_at(&pool, 5).await;
    assert_eq!(deliver(&pool, &[6]).await, ["5"]);
    assert_eq!(blocked_aggregates(&client, CONSUMER, TOPIC).await.unwrap(), [("order-1".to_owned(), 2)]);

    let position = Place { topic: "orders.c.dlq".to_owned(), partition: 2, offset: 0 };
    let first = place(5);
    let event = envelope(5, "a", 5);
    let dead_letter =
        DeadLetter { place: &position, origin: &first, first_place: &first, event: Some(&event) };
    let decider = Decider { who: "ada", why: "never was an order" };
    record_decision(&mut client, CONSUMER, Action::Redrive, dead_letter, decider).await.unwrap();
    assert_eq!(deliver(&pool, &[7]).await, ["5"], "recording a redrive does not unblock the aggregate");
    record_decision(&mut client, CONSUMER, Action::Discard, dead_letter, decider).await.unwrap();
    assert_eq!(deliver(&pool, &[6, 7, 8]).await, ["+", "+", "+"]);
    assert_eq!(
        deliver(&pool, &[5]).await,
        ["="],
        "a discarded event is skipped if it is redriven for another consumer"
    );
    let recorded = "select count(*) from dead_letter_decisions where by_whom = 'ada' and why like 'never%'";
    assert_eq!(database.number(recorded).await, 2);
}

/// The record was at offset 5 of the deleted topic, and its redriven copy is at offset 2 of the new one.
#[tokio::test]
async fn record_that_is_redriven_into_a_recreated_topic_takes_its_old_hold() {
    let (database, pool) = open().await;
    block_at(&pool, 5).await;
    block_at(&pool, 6).await;
    make_holds_old(&pool, CONSUMER, TOPIC).await.unwrap();
    let holds = "select count(*) from dead_letter_waits";
    let (event, current, old) = (envelope(5, "a", 5), place(2), place(5));

    record_dead_letter(&pool, CONSUMER, Some("order-1"), &current, Some(&old), 0, Some(5)).await.unwrap();
    assert_eq!(database.number(holds).await, 2);

    let copy = Arrival { redriven_from: Some(&old), ..Arrival::new(&event, &current, true) };
    let tx = pool.begin().await.unwrap();
    let accepted = inbox::accept(&tx, CONSUMER, inbox::Identity::OutboxRow, &[copy; 2]).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(accepted, [Accepted::New, Accepted::Known]);
    assert_eq!(database.number(holds).await, 1);
    assert_eq!(deliver(&pool, &[3]).await, ["6"]);
}
