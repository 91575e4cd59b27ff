//! Tests that use the library as an application would.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test that cannot go on fails")]

mod changes;
mod defaults;
mod encoding;
mod event_ids;
mod grants;
mod isolation;
mod moved_keys;
mod private_data;
mod released_examples;
mod restore;
mod timers;
mod waiting;

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use brew_outbox::{CancellationToken, Consumer, Event, Failure, Message, Relay, append, consumer::each};
use events::header;
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};
use serde_json::json;
use testkit::until;

/// Checks `append` with each database driver: SeaORM, SQLx and tokio-postgres.
#[tokio::test]
async fn appended_event_is_published_only_if_the_transaction_commits() {
    let (database, kafka) = (testkit::database(Vec::new()).await, testkit::kafka());
    let (url, topic) = (format!("{}?schema=box", database.url), testkit::topic(&kafka, None).await);
    brew_outbox::migrate(&url, "library").await.unwrap();
    let (mut client, pool) = (database.client().await, database.application_pool().await);
    client.batch_execute("update box.outbox_control set binary_payloads = true").await.unwrap();
    let json = Event::json(&topic, "a", &["é"]).unwrap();
    for (event, commit) in [
        (json.clone(), false),
        (json, true),
        (Event::bytes(&topic, "a", vec![0, 255], "image/png"), true),
        (Event::tombstone(&topic, "a"), true),
    ] {
        let event = event.in_schema("box").event_type("lent").header("tenant", "7");
        let tx = pool.begin().await.unwrap();
        append(&tx, event.clone()).await.unwrap();
        if commit { tx.commit().await } else { tx.rollback().await }.unwrap();
        let mut tx = pool.get_postgres_connection_pool().begin().await.unwrap();
        append(&mut tx, event.clone()).await.unwrap();
        if commit { tx.commit().await } else { tx.rollback().await }.unwrap();
        let tx = client.transaction().await.unwrap();
        append(&tx, event).await.unwrap();
        if commit { tx.commit().await } else { tx.rollback().await }.unwrap();
    }
    assert_eq!(Relay::new(&url, &kafka).drain().await.unwrap(), 9);
    let expected = [r#"["é"]"#.as_bytes(), &[0, 255], &[]].map(|payload| [payload; 3]).concat();
    for (record, payload) in testkit::read(&topic).await.iter().zip(expected) {
        assert_eq!(
            (&record.payload[..], record.header("tenant"), record.header(header::EVENT_TYPE)),
            (payload, Some("7"), Some("lent"))
        );
    }
}

async fn add(tx: &DatabaseTransaction, message: Message<'_, i32>) -> Result<(), Failure> {
    static HAS_FAILED: AtomicBool = AtomicBool::new(false);
    let inserted = tx.execute_unprepared(&format!("insert into amounts values ({})", message.event)).await;
    match message.event {
        20 if !HAS_FAILED.swap(true, Relaxed) => Err(Failure::retry("not yet")),
        13 => Err(Failure::dead_letter("unlucky")),
        -2 => Ok(()),
        _ => Ok(inserted.map(drop)?),
    }
}

/// The consumer skips duplicates, retries after a temporary failure, and sends invalid events to the dead-letter topic.
#[tokio::test]
async fn consumer_applies_each_valid_event_exactly_once() {
    let (database, kafka) = (testkit::database(Vec::new()).await, testkit::kafka());
    let (pool, topic) = (database.application_pool().await, testkit::topic(&kafka, None).await);
    brew_outbox::migrate(&database.url, "library").await.unwrap();
    let tx = pool.begin().await.unwrap();
    tx.execute_unprepared("create table amounts (amount int check (amount > 0))").await.unwrap();
    for payload in [json!("{}"), json!(1), json!(-2), json!(20), json!(13), json!(-1), json!(300)] {
        append(&tx, Event::json(&topic, "a", &payload).unwrap()).await.unwrap();
    }
    tx.commit().await.unwrap();

    let (mut consumer, shutdown) =
        (Consumer::new("adder", &pool, &kafka, &[&topic]), CancellationToken::new());
    consumer.options.dead_letter_aggregates_wait = false;
    let tasks = [
        tokio::spawn(Relay::new(&database.url, &kafka).run(shutdown.clone())),
        tokio::spawn(consumer.clone().run(each(add), shutdown.clone())),
    ];
    let sum = async || database.number("select coalesce(sum(amount), 0) from amounts").await;
    until("the last event", async || (sum().await >= 300).then_some(())).await;
    shutdown.cancel();
    for task in tasks {
        task.await.unwrap().unwrap();
    }
    let dead_letters = testkit::read(&format!("{topic}.adder.dlq")).await;
    assert_eq!((sum().await, dead_letters.len()), (321, 4));
    for (record, cause) in
        dead_letters.iter().zip(["encoded twice", "ignored a database error", "unlucky", "amount_check"])
    {
        assert!(record.header(header::DEAD_REASON).unwrap().contains(cause), "{cause}");
    }

    consumer.options.group = topic;
    assert_eq!(consumer.drain(each(add)).await.unwrap().records, 7);
    assert_eq!(sum().await, 321);
}

/// The handler's first attempt fails because of a concurrent update. Its second attempt writes the transaction's
/// isolation level to a table, where the test checks it.
#[tokio::test]
async fn consumer_retries_its_handler_after_a_serialization_failure_under_repeatable_read() {
    let (database, kafka) = (testkit::database(Vec::new()).await, testkit::kafka());
    let (pool, topic) = (database.application_pool().await, testkit::topic(&kafka, None).await);
    brew_outbox::migrate(&database.url, "library").await.unwrap();
    let setup = format!("create table seen as select '' as level; select outbox_append('a', '{topic}', '1')");
    database.execute(&setup).await;
    Relay::new(&database.url, &kafka).drain().await.unwrap();

    let has_conflicted = AtomicBool::new(false);
    let handler = each(async |tx, _: Message<'_, i32>| {
        if !has_conflicted.swap(true, Relaxed) {
            database.execute("update seen set level = 'other: '").await;
        }
        tx.execute_unprepared("update seen set level = level || current_setting('transaction_isolation')")
            .await?;
        Ok(())
    });
    Consumer::new("levels", &pool, &kafka, &[&topic]).drain(handler).await.unwrap();
    assert_eq!(database.number("select count(*) from seen where level = 'other: repeatable read'").await, 1);
}

#[test]
fn each_database_driver_feature_needs_at_most_15_crates_besides_the_driver() {
    for driver in ["sea-orm", "sqlx", "tokio-postgres"] {
        let tree = format!(
            "tree --offline -p brew-outbox -e normal,build --prefix none --features {driver} --prune {driver}"
        );
        let tree = std::process::Command::new(env!("CARGO")).args(tree.split(' ')).output().unwrap();
        let listed = String::from_utf8_lossy(&tree.stdout);
        let crates: BTreeSet<&str> = listed.lines().filter_map(|line| line.split(' ').next()).collect();
        assert!((2..=15).contains(&crates.len()), "{driver}: {crates:?} {tree:?}");
    }
}

#[test]
fn rust_library_guide_contains_an_exact_copy_of_the_example_program() {
    // Only this workspace's lints need the attribute.
    let lines = include_str!("../../examples/library.rs").split_inclusive('\n');
    let example: String = lines.filter(|line| !line.starts_with("#[allow(")).collect();
    assert!(example.lines().count() <= 50);
    assert!(include_str!("../../../../docs/outbox/rust.md").contains(&example));
}
