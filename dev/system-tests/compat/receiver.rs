//! Takes over an inbox, a consumer group and its dead letters from an earlier release's receiver.
//! `dev/compat/README.md` lists the state of each event in the fixtures.

use serde_json::json;
use testkit::{Handler, PostedEvent, TestDatabase, until};

use crate::{
    BASELINE, Brew, brokers, fixture, fixture_path, json_fields,
    old_schema::{Program, assert_status_names_migrate},
    records,
};

/// A release's receiver. Each has its own consumer group, because the tests run side by side.
#[derive(Clone, Copy)]
struct Receiver {
    commit: &'static str,
    topic: &'static str,
    consumer: &'static str,
}

const V1_2: Receiver =
    Receiver { commit: "44ceb01", topic: "compat-44ceb01.receiver", consumer: "compat-cups" };
const V1_3: Receiver =
    Receiver { commit: "12246d98", topic: "compat-12246d98.receiver", consumer: "compat-mugs" };
const V1_4: Receiver =
    Receiver { commit: "86b806f5", topic: "compat-86b806f5.receiver", consumer: "compat-jugs" };
const V1_6: Receiver =
    Receiver { commit: "1fbac7d6", topic: "compat-1fbac7d6.receiver", consumer: "compat-bowls" };
/// The number of records that the offsets in the inbox have passed.
const CONSUMED: &str = "select coalesce(sum(next_offset), 0)::bigint from inbox_offsets";
const HELD: &str = "select count(*) from dead_letter_waits";

/// A release's inbox after `migrate`.
struct Upgraded {
    /// Has waited for `migrate`, and is frozen.
    receiver: Program,
    handler: Handler,
    /// Runs commands on this inbox.
    brew: Brew,
    database: TestDatabase,
}

/// Loads the release's inbox and records, starts the current receiver on that old schema, and then migrates it.
async fn upgrade(release: Receiver) -> Upgraded {
    let mut brew = Brew::new();
    let database = testkit::database(Vec::new()).await;
    database.execute(&fixture(release.commit, "receiver/inbox.sql")).await;
    brew.env.insert("DATABASE_URL", database.url.clone());
    restore_kafka(&brew, release).await;
    assert_status_names_migrate(&brew, "not-checked").await;

    let consumed = database.number(CONSUMED).await;
    let handler = Handler::start(&database.url, release.consumer).await;
    let receiver = start_receiver(release, &database, &handler);
    receiver.assert_waits_for_migrate().await;
    receiver.freeze();
    assert_eq!(labels(&handler.requests()), [""; 0]);
    assert_eq!(database.number(CONSUMED).await, consumed);

    brew.run_publisher("migrate --inbox --no-outbox").await;
    // Kafka gives the restored topic a new id, which the receiver would report as a recreated topic.
    database.execute("update inbox_offsets set topic_id = null").await;
    // A stored problem expires after a minute.
    database.execute("update inbox_consumers set problem_at = now() where problem is not null").await;
    json_fields::check(&brew, release.commit, "receiver").await;
    Upgraded { receiver, handler, brew, database }
}

async fn restore_kafka(brew: &Brew, release: Receiver) {
    let Receiver { topic, consumer, .. } = release;
    brew.run(&format!("topics --topic {topic} --consumer {consumer}")).await;
    records::produce(&records::read(release.commit, "receiver/records.jsonl")).await;
    records::restore_group(release.commit, "receiver/group.json", consumer).await;
}

/// Starts the current receiver with the baseline's settings. Pruning is off, so that the fixture's ids do not expire.
fn start_receiver(release: Receiver, database: &TestDatabase, handler: &Handler) -> Program {
    let Receiver { topic, consumer, .. } = release;
    let file = fixture_path(BASELINE, "settings/inbox-receiver.toml");
    let arguments =
        ["--config", file.as_str(), "--consumer", consumer, "--topic", topic, "--url", handler.url.as_str()];
    let brokers = brokers();
    let env = [
        ("BREW__DATABASE__URL", database.url.as_str()),
        ("BREW__KAFKA__BROKERS", brokers.as_str()),
        ("BREW__INBOX__RETENTION_MS", "0"),
    ];
    Program::start("inbox-receiver", &arguments, &env)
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
    let consumer = V1_2.consumer;
    let Upgraded { receiver, handler, brew, database } = upgrade(V1_2).await;
    assert_eq!(database.number(CONSUMED).await, 5);

    receiver.thaw();
    receiver.until_ready().await;
    until_consumed(&database, 8).await;
    assert_eq!(labels(&handler.effects().await), ["cup-2=2"]);
    assert_eq!(database.number(HELD).await, 4, "the old dead letter holds event 5 too");

    brew.run(&format!("dlq redrive --of {consumer} --key cup-1 --even-if-pruned")).await;
    until_consumed(&database, 11).await;
    until("the key is free", async || (database.number(HELD).await == 0).then_some(())).await;
    assert_eq!(labels(&handler.effects().await), ["cup-2=2", "cup-1=2", "cup-1=3", "cup-1=4", "cup-1=5"]);
    assert_eq!(brew.json(&format!("dlq list --of {consumer}")).await, json!([]));
}

#[tokio::test]
async fn waiting_events_and_a_gap_survive_the_upgrade() {
    finish_waiting_events(V1_3, upgrade(V1_3).await).await;
}

#[tokio::test]
async fn pruning_problem_survives_the_upgrade_with_the_waiting_events() {
    let upgraded = upgrade(V1_4).await;

    let status = upgraded.brew.run(&format!("inbox status --of {}", V1_4.consumer)).await;
    assert!(status.contains("ids must stay"), "{status}");
    finish_waiting_events(V1_4, upgraded).await;
}

#[tokio::test]
async fn reason_why_a_receiver_was_not_ready_survives_the_upgrade_with_the_waiting_events() {
    let upgraded = upgrade(V1_6).await;

    let status = upgraded.brew.json(&format!("inbox status --of {}", V1_6.consumer)).await;
    assert!(status[0]["receiver_problem"].as_str().unwrap().contains("unavailable"), "{status}");
    finish_waiting_events(V1_6, upgraded).await;
}

async fn finish_waiting_events(release: Receiver, upgraded: Upgraded) {
    let Upgraded { receiver, handler, brew, database } = &upgraded;
    let consumer = release.consumer;
    receiver.thaw();
    let until_waiting = async |count| {
        let waiting = "select count(*) from inbox_waiting";
        until("fewer waiting events", async || (database.number(waiting).await == count).then_some(())).await;
    };

    until_waiting(3).await;
    assert_eq!(labels(&handler.effects().await), ["cup-3=1"]);

    brew.run("inbox retry --key cup-1").await;
    until_waiting(0).await;
    assert_eq!(labels(&handler.effects().await), ["cup-3=1", "cup-1=2", "cup-1=3", "cup-1=4"]);
    assert_eq!(brew.json(&format!("dlq list --of {consumer}")).await, json!([]));

    let gaps = "select count(gap) from inbox_offsets";
    assert_eq!(database.number(gaps).await, 1);
    brew.run("inbox accept-gap --why recorded").await;
    assert_eq!(database.number(gaps).await, 0);
    receiver.until_ready().await;
}
