//! Loads outboxes in which an earlier release left pending rows. The current publisher must publish those rows, and
//! send the same records that the release sent for them.

use std::time::Duration;

use messaging::{
    Record,
    admin::{self, TopicSpec},
    producer::Producer,
};
use serde::Deserialize;
use testkit::{TestDatabase, run_to_end, until};
use tokio::time::Instant;

use crate::{
    Brew, binary, fixture,
    old_schema::{Program, assert_status_names_migrate},
};

/// A release that has fixtures of outboxes.
#[derive(Clone, Copy)]
pub(crate) struct Release {
    pub(crate) commit: &'static str,
    /// The start of the names of its topics and outboxes.
    prefix: &'static str,
}

const V1_0: Release = Release { commit: "b08a9ce", prefix: "compat" };
const V1_1: Release = Release { commit: "e03927b", prefix: "compat-e03927b" };
pub(crate) const V1_2: Release = Release { commit: "44ceb01", prefix: "compat-44ceb01" };
pub(crate) const V1_3: Release = Release { commit: "12246d98", prefix: "compat-12246d98" };
pub(crate) const V1_4: Release = Release { commit: "86b806f5", prefix: "compat-86b806f5" };
pub(crate) const V1_6: Release = Release { commit: "1fbac7d6", prefix: "compat-1fbac7d6" };
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Records {
    progress: Vec<Stored>,
    /// The records that the topic held when the database was dumped.
    at_dump: Vec<Stored>,
    /// The records that the topic held after the release had published the remaining rows.
    drained: Vec<Stored>,
}

#[derive(Debug, PartialEq, Deserialize)]
pub(crate) struct Stored {
    pub(crate) key: String,
    pub(crate) headers: Vec<(String, String)>,
    value_hex: String,
}

/// Writes `records` to `topic`, each in its own Kafka transaction. Separate transactions are needed to put progress
/// records at their original offsets. An exactly-once publisher writes one progress record per transaction, to list
/// that transaction's events. Each transaction's commit marker then takes up the next offset.
async fn produce(topic: &str, records: &[Stored]) {
    let mut producer =
        Producer::connect_transactional(&testkit::kafka(), "compat", topic, (TIMEOUT, TIMEOUT))
            .await
            .unwrap();
    for Stored { key, headers, value_hex } in records {
        let byte = |at| u8::from_str_radix(&value_hex[at..at + 2], 16).unwrap();
        let payload: Vec<u8> = (0..value_hex.len()).step_by(2).map(byte).collect();
        let headers = headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect();
        let record = Record::new(topic, key.as_bytes(), &payload, headers);
        producer.begin().await.unwrap();
        assert_eq!(producer.send(vec![record], Instant::now() + TIMEOUT).await.failure, None);
        producer.commit(TIMEOUT).await.unwrap();
    }
    producer.retire().await;
}

/// An outbox and its topic, as an earlier release left them.
pub(crate) struct RestoredOutbox {
    pub(crate) database: TestDatabase,
    /// Runs commands on this outbox.
    pub(crate) brew: Brew,
    pub(crate) topic: String,
    /// The records that the topic held after the release had finished the outbox's work.
    pub(crate) expected: Vec<Stored>,
}

/// Loads the fixture `name` into a new database and new topics, without migrating it.
pub(crate) async fn restore(Release { commit, prefix }: Release, name: &str) -> RestoredOutbox {
    let database = testkit::database(Vec::new()).await;
    database.execute(&fixture(commit, &format!("outboxes/{name}.sql"))).await;
    let url = match name {
        "bridge" | "connector" | "debezium" => format!("{}?schema=box", database.url),
        "tenant" => format!("{}?schema=tenant_*", database.url),
        _ => database.url.clone(),
    };
    let mut brew = Brew::new();
    brew.env.insert("DATABASE_URL", url);
    brew.env.insert("BREW__ADMIN__ADDRESS", "127.0.0.1:0".to_owned());

    let records: Records = serde_json::from_str(&fixture(commit, &format!("outboxes/{name}.json"))).unwrap();
    assert!(records.drained.len() > records.at_dump.len());
    let topic = format!("{prefix}.{name}");
    create_without_retention(&topic).await;
    brew.run(&format!("topics --topic {topic} --outbox {prefix}-{name}")).await;
    produce(&topic, &records.at_dump).await;
    produce(&format!("brew.progress.{prefix}-{name}"), &records.progress).await;
    RestoredOutbox { database, brew, topic, expected: records.drained }
}

/// A spilled record keeps its timestamp, so Kafka would delete the records of a fixture that is over a week old.
async fn create_without_retention(topic: &str) {
    let kafka = testkit::kafka();
    if let Some(spec) = admin::spec_if_missing(&kafka, topic).await.unwrap() {
        admin::create(&kafka, &[TopicSpec { retention_ms: -1, ..spec }], TIMEOUT).await.unwrap();
    }
}

pub(crate) async fn read_topic(topic: &str) -> Vec<Stored> {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let records = testkit::read(topic).await.into_iter().map(|record| Stored {
        key: text(record.key),
        headers: record
            .headers
            .into_iter()
            .map(|header| (header.name, text(header.value.unwrap_or_default())))
            .collect(),
        value_hex: record.payload.iter().map(|byte| format!("{byte:02x}")).collect(),
    });
    records.collect()
}

/// Loads the fixture `name`, migrates it and publishes its pending rows. Asserts that the topic then holds the same
/// records as with the release, and returns the database.
async fn finish(release: Release, name: &str) -> TestDatabase {
    let RestoredOutbox { database, mut brew, topic, expected } = restore(release, name).await;
    let delivery = if name == "exactly-once" { name } else { "at-least-once" };
    brew.env.insert("BREW__SOURCES__DEFAULT__DELIVERY", delivery.to_owned());

    for step in ["migrate", "--exit-when-drained", "doctor"] {
        brew.run_publisher(step).await;
    }

    assert_eq!(read_topic(&topic).await, expected);
    assert_eq!(brew.json("outbox status").await[0]["pending"], 0);
    database
}

/// Starts a publisher on the outbox's old schema, and asserts that it waits for `migrate` and publishes nothing.
pub(crate) async fn start_waiting_publisher(brew: &Brew, topic: &str) -> Program {
    let before = read_topic(topic).await;
    let publisher = Program::publisher(brew);

    publisher.assert_waits_for_migrate().await;
    assert_eq!(read_topic(topic).await, before);
    publisher
}

#[tokio::test]
async fn outbox_in_cdc_mode_stays_in_cdc_mode_after_the_upgrade() {
    for release in [V1_0, V1_1] {
        let database = finish(release, "cdc").await;
        assert_eq!(database.number("select count(*) from outbox_shard where streamed").await, 64);
    }
}

/// The old release sent a batch to Kafka, but did not mark its rows as published.
#[tokio::test]
async fn exactly_once_publisher_sends_no_duplicates_after_the_upgrade() {
    for release in [V1_0, V1_1] {
        finish(release, "exactly-once").await;
    }
}

#[tokio::test]
async fn outbox_converted_from_an_existing_table_keeps_its_old_rows_after_the_upgrade() {
    for release in [V1_0, V1_1] {
        let database = finish(release, "adopted").await;
        assert_eq!(database.number("select keep_through_id from outbox_control").await, 6);
        assert_eq!(database.number("select count(*) from outbox").await, 8);
    }
}

/// The publisher starts before `migrate`, and must continue by itself.
#[tokio::test]
async fn binary_payloads_and_tombstones_are_sent_with_the_same_bytes_after_the_upgrade() {
    for release in [V1_0, V1_1] {
        let RestoredOutbox { database, brew, topic, expected } = restore(release, "binary").await;
        assert_status_names_migrate(&brew, "schema-drift").await;
        let publisher = start_waiting_publisher(&brew, &topic).await;

        brew.run_publisher("migrate").await;
        publisher.until_ready().await;
        let pending = "select count(*) from outbox where published_at is null";
        until("no pending row", async || (database.number(pending).await == 0).then_some(())).await;
        publisher.stop().await;

        assert_eq!(read_topic(&topic).await, expected);
        brew.run_publisher("doctor").await;
    }
}

/// The new row has the same values as the fixture's last one, apart from its id.
#[tokio::test]
async fn bridge_maps_a_new_row_as_before_the_upgrade() {
    for (name, insert) in [
        ("bridge", "insert into public.events (cup, size) values ('cup-1', 1)"),
        (
            "debezium",
            "insert into public.events select gen_random_uuid(), aggregatetype, aggregateid, type, payload
               from public.events limit 1",
        ),
    ] {
        let database = finish(V1_1, name).await;
        database.execute(insert).await;
        let shapes =
            "select count(distinct (aggregate_id, topic, payload, event_type, source, headers - 'id'))
                        from box.outbox";
        assert_eq!(database.number(shapes).await, 1, "{name}");
        assert_eq!(
            database.number("select count(distinct headers -> 'id') from box.outbox").await,
            3,
            "{name}"
        );
        assert_eq!(
            database.number("select count(*) from pg_proc where proname ~ '^bridge_.*_map$'").await,
            0
        );
    }
}

#[tokio::test]
async fn tenant_keeps_its_name_after_the_upgrade() {
    let database = finish(V1_1, "tenant").await;
    database.execute("select tenant_a.outbox_append('cup-1', 'cups', '{}')").await;
    assert_eq!(
        database.number("select count(*) from tenant_a.outbox where source = 'default-tenant-a'").await,
        3
    );
}

#[tokio::test]
async fn sql_inbox_still_knows_its_events_after_the_upgrade() {
    let database = finish(V1_1, "inbox").await;
    let accept = "select count(*)
                    from inbox_accept_batch('cups', '{cup-1, 0b9f6c1e-5d0a-4c57-9f43-2a6e8d1b7c30, cup-2}')";
    assert_eq!(database.number(accept).await, 1);
}

#[tokio::test]
async fn transaction_that_is_open_while_its_bridge_is_upgraded_can_commit() {
    let database = testkit::database(Vec::new()).await;
    database.execute(&fixture(V1_1.commit, "outboxes/bridge.sql")).await;
    let url = format!("{}?schema=box", database.url);
    outbox::install::install(&database.client().await, &outbox::migrations("any"), Some("box"))
        .await
        .unwrap();
    let insert = "insert into public.events (cup, size) values ('cup-1', 1)";
    let writer = database.client().await;
    writer.batch_execute(insert).await.unwrap();
    writer.batch_execute(&format!("begin; {insert}")).await.unwrap();

    let publisher = binary("outbox-publisher");
    let env = [("DATABASE_URL", url.as_str())];
    let commit = async {
        let has_functions =
            async || database.number("select count(*) from pg_proc where proname ~ '_event$'").await > 0;
        until("the new functions", async || has_functions().await.then_some(())).await;
        writer.batch_execute("commit").await.unwrap();
    };
    let (migrated, ()) = tokio::join!(run_to_end(&publisher, &["migrate"], &env), commit);
    assert!(String::from_utf8_lossy(&migrated.stdout).contains("repaired the bridge"), "{migrated:?}");
    assert_eq!(database.number("select count(*) from box.outbox where topic <> '(unmapped)'").await, 4);
}

/// An operator who rolled back to 1.1.0 may have left a bridged table with a single trigger.
#[tokio::test]
async fn bridge_with_the_single_trigger_of_a_rollback_appends_each_row_once() {
    let database = testkit::database(Vec::new()).await;
    database.execute(&fixture(V1_1.commit, "outboxes/bridge.sql")).await;
    let url = format!("{}?schema=box", database.url);
    let migrated = run_to_end(&binary("outbox-publisher"), &["migrate"], &[("DATABASE_URL", &url)]).await;
    assert!(migrated.status.success(), "{migrated:?}");
    let roll_back = "drop trigger brew_bridge_replica on public.events;
                     alter table public.events enable always trigger brew_bridge";
    database.execute(roll_back).await;
    for role in ["origin", "replica"] {
        let insert = "insert into public.events (cup, size) values ('cup-1', 1)";
        database.execute(&format!("set session_replication_role = {role}; {insert}")).await;
    }
    assert_eq!(database.number("select count(*) from box.outbox where topic <> '(unmapped)'").await, 4);
}
