//! Takes over an inbox, a consumer group and its dead letters from an earlier release's receiver.
//!
//! The release has applied event 1 of `cup-1` and of `cup-2`. Event 2 of `cup-1` is a dead letter, which holds events 3
//! and 4. Three records are unread: event 5 of `cup-1`, a duplicate of event 1 of `cup-2`, and event 2 of `cup-2`.

use messaging::{Group, Offsets};
use serde::Deserialize;
use serde_json::json;
use testkit::{Handler, PostedEvent, Service, TestDatabase, until};

use crate::{Brew, binary, brokers, fixture, fixture_path, json_fields, records};

const RELEASE: &str = "44ceb01";
const TOPIC: &str = "compat-44ceb01.receiver";
const CONSUMER: &str = "compat-cups";
/// The number of records that the offsets in the inbox have passed.
const CONSUMED: &str = "select coalesce(sum(next_offset), 0)::bigint from inbox_offsets";
const HELD: &str = "select count(*) from dead_letter_waits";

#[derive(Deserialize)]
struct StoredGroup {
    offsets: Offsets,
    /// The commits' metadata, which makes the receiver compare the offsets with those in the inbox.
    metadata: String,
}

async fn restore_kafka(brew: &Brew) {
    brew.run(&format!("topics --topic {TOPIC} --consumer {CONSUMER}")).await;
    records::produce(&records::read(RELEASE, "receiver/records.jsonl")).await;

    let stored: StoredGroup = serde_json::from_str(&fixture(RELEASE, "receiver/group.json")).unwrap();
    let group = Group::new(&testkit::kafka(), CONSUMER).unwrap();
    // A new broker needs some time before it has a group coordinator.
    until("the group's offsets are committed", async || {
        group.commit(stored.offsets.clone(), stored.metadata.clone()).await.ok()
    })
    .await;
}

/// Starts the current receiver with the release's settings. Pruning is off, so that the fixture's ids do not expire.
fn start_receiver(database: &TestDatabase, handler: &Handler) -> Service {
    let file = fixture_path(RELEASE, "settings/inbox-receiver.toml");
    let arguments =
        ["--config", file.as_str(), "--consumer", CONSUMER, "--topic", TOPIC, "--url", handler.url.as_str()];
    let brokers = brokers();
    let env = [
        ("BREW__DATABASE__URL", database.url.as_str()),
        ("BREW__KAFKA__BROKERS", brokers.as_str()),
        ("BREW__INBOX__RETENTION_MS", "0"),
    ];
    Service::start(&binary("inbox-receiver"), &arguments, &env)
}

async fn until_consumed(database: &TestDatabase, count: i64) {
    until(&format!("{count} records are consumed"), async || {
        (database.number(CONSUMED).await == count).then_some(())
    })
    .await;
}

fn labels(events: &[PostedEvent]) -> Vec<String> {
    events.iter().map(|event| format!("{}={}", event.key, event.body)).collect()
}

#[tokio::test]
async fn redriven_dead_letter_and_its_successors_are_applied_once_in_order_after_the_upgrade() {
    let database = testkit::database(Vec::new()).await;
    database.execute(&fixture(RELEASE, "receiver/inbox.sql")).await;
    let mut brew = Brew::new();
    brew.env.insert("DATABASE_URL", database.url.clone());
    restore_kafka(&brew).await;

    brew.run_publisher("migrate --inbox --no-outbox").await;
    assert_eq!(database.number(CONSUMED).await, 5);
    json_fields::check(&brew, &[RELEASE], "receiver").await;

    let handler = Handler::start(&database.url, CONSUMER).await;
    let _receiver = start_receiver(&database, &handler);
    until_consumed(&database, 8).await;
    assert_eq!(labels(&handler.effects().await), ["cup-2=2"]);
    assert_eq!(database.number(HELD).await, 4, "the old dead letter holds event 5 too");

    brew.run(&format!("dlq redrive --of {CONSUMER} --key cup-1")).await;
    until_consumed(&database, 11).await;
    until("the key is free", async || (database.number(HELD).await == 0).then_some(())).await;
    assert_eq!(labels(&handler.effects().await), ["cup-2=2", "cup-1=2", "cup-1=3", "cup-1=4", "cup-1=5"]);
    assert_eq!(brew.json(&format!("dlq list --of {CONSUMER}")).await, json!([]));
}
