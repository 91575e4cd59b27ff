//! Tests of the inbox on a real Postgres.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a panic fails the test")]

mod blocked;
mod changes;
mod prune;
mod sql;

use std::collections::BTreeMap;

use events::{Envelope, EventId, OutboxId};
use inbox::{Accepted, Arrival, Schema, migrations};
use sea_orm::{DatabaseTransaction, TransactionTrait};
use uuid::Uuid;

fn envelope(id: i64, source: &str, event: u128) -> Envelope {
    Envelope {
        outbox_id: OutboxId(id),
        source: source.to_owned(),
        event_id: EventId(Uuid::from_u128(event)),
        event_type: "order.created".to_owned(),
        aggregate_id: "order-1".to_owned(),
        trace: BTreeMap::new(),
    }
}

/// Accepts `batch`, and returns for each event whether it is new.
async fn accept(tx: &DatabaseTransaction, consumer: &str, batch: &[&Envelope]) -> Vec<bool> {
    let arrivals: Vec<Arrival<'_>> = batch
        .iter()
        .map(|envelope| Arrival { envelope, first_place: None, redriven_from: None, partition_count: 0 })
        .collect();
    let accepted = inbox::accept(tx, consumer, inbox::Identity::OutboxRow, &arrivals).await.unwrap();
    accepted.iter().map(|outcome| *outcome == Accepted::New).collect()
}

#[tokio::test]
async fn inbox_detects_duplicates_within_and_across_batches() {
    let database = testkit::database(migrations()).await;
    let pool = database.pool().await;
    let (one, two) = (envelope(2, "a", 2), envelope(1, "a", 1));
    let tx = pool.begin().await.unwrap();
    let new = accept(&tx, "c", &[&one, &two, &one]).await;
    assert_eq!(new, [true, true, false]);
    tx.commit().await.unwrap();
    let tx = pool.begin().await.unwrap();
    let three = envelope(3, "a", 3);
    assert_eq!(accept(&tx, "c", &[&two, &three]).await, [false, true]);
    assert_eq!(accept(&tx, "c", &[]).await, [false; 0]);
}

/// The same outbox id can belong to different events, either in different outboxes or after a database restore. The
/// test also checks that an event is still new for one consumer after another consumer has processed it.
#[tokio::test]
async fn different_events_with_the_same_outbox_id_are_not_duplicates() {
    let database = testkit::database(migrations()).await;
    let tx = database.pool().await.begin().await.unwrap();
    let (first, other_source, after_restore) =
        (envelope(1, "a", 1), envelope(1, "b", 2), envelope(1, "a", 3));
    assert_eq!(accept(&tx, "c", &[&first, &other_source, &after_restore]).await, [true; 3]);
    assert_eq!(accept(&tx, "d", &[&first]).await, [true]);
}

#[tokio::test]
async fn inbox_accepts_an_event_as_new_again_after_a_rollback() {
    let database = testkit::database(migrations()).await;
    let pool = database.pool().await;
    for _ in 0..2 {
        let tx = pool.begin().await.unwrap();
        assert_eq!(accept(&tx, "c", &[&envelope(1, "a", 1)]).await, [true]);
        tx.rollback().await.unwrap();
    }
}

#[tokio::test]
async fn concurrent_batches_with_the_same_events_in_opposite_order_do_not_deadlock() {
    let database = testkit::database(migrations()).await;
    let pool = database.pool().await;
    let events: Vec<Envelope> = (1..=200).map(|n| envelope(n, "a", n.unsigned_abs().into())).collect();
    let forward: Vec<&Envelope> = events.iter().collect();
    let backward: Vec<&Envelope> = events.iter().rev().collect();
    let count_new = async |batch: &[&Envelope]| {
        let tx = pool.begin().await.unwrap();
        let new = accept(&tx, "c", batch).await;
        tx.commit().await.unwrap();
        new.into_iter().filter(|new| *new).count()
    };
    let (one, two) = tokio::join!(count_new(&forward), count_new(&backward));
    assert_eq!(one + two, 200);
}

/// This fails after a new migration until sql/schema.sql tests for it.
#[tokio::test]
async fn schema_is_current_only_with_every_migration() {
    let all = migrations();
    let database = testkit::database_without_template(Vec::new()).await;
    let (pool, client) = (database.pool().await, database.client().await);
    for count in 0..=all.len() {
        database::migrate(&pool, all[..count].to_vec()).await.unwrap();
        let expected = match count {
            0 => Schema::Missing,
            _ if count < all.len() => Schema::Outdated,
            _ => Schema::Current,
        };
        assert_eq!(Schema::read(&client).await.unwrap(), expected, "after {count} migrations");
        assert_eq!(Schema::read_on_pool(&pool).await.unwrap(), expected, "after {count} migrations");
    }
}
