//! Loads outboxes in which version 1.0.0 left pending rows. The current publisher must publish those rows, and send the
//! same records that version 1.0.0 sent for them.

use std::time::Duration;

use messaging::{Producer, Record};
use serde::Deserialize;
use testkit::{TestDatabase, run_to_end};
use tokio::time::Instant;

use crate::{Brew, binary, brokers, fixture};

const RELEASE: &str = "b08a9ce";
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Records {
    progress: Vec<Stored>,
    /// The records that the topic held when the database was dumped.
    at_dump: Vec<Stored>,
    /// The records that the topic held after version 1.0.0 had published the remaining rows.
    drained: Vec<Stored>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Stored {
    key: String,
    headers: Vec<(String, String)>,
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
        let record = Record { topic, key: key.as_bytes(), payload: &payload, headers };
        producer.begin().await.unwrap();
        assert_eq!(producer.send(vec![record], Instant::now() + TIMEOUT).await.failure, None);
        producer.commit(TIMEOUT).await.unwrap();
    }
    producer.retire().await;
}

/// Loads the fixture `name`, migrates it and publishes its pending rows. Asserts that the topic then holds the same
/// records as with version 1.0.0, and returns the database.
async fn finish(name: &str, delivery: &str) -> TestDatabase {
    let (database, mut brew) = (testkit::database(Vec::new()).await, Brew::new());
    database.execute(&fixture(RELEASE, &format!("outboxes/{name}.sql"))).await;
    let records: Records = serde_json::from_str(&fixture(RELEASE, &format!("outboxes/{name}.json"))).unwrap();
    let topic = format!("compat.{name}");
    brew.env.insert("DATABASE_URL", database.url.clone());
    brew.run(&format!("topics --topic {topic} --outbox compat-{name}")).await;
    produce(&topic, &records.at_dump).await;
    produce(&format!("brew.progress.compat-{name}"), &records.progress).await;

    let env = [
        ("DATABASE_URL", database.url.as_str()),
        ("KAFKA_BROKERS", &brokers()),
        ("BREW__SOURCES__DEFAULT__DELIVERY", delivery),
    ];
    for step in ["migrate", "--exit-when-drained", "doctor"] {
        let run = run_to_end(&binary("outbox-publisher"), &[step], &env).await;
        assert!(run.status.success(), "{run:?}");
    }
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let sent = testkit::read(&topic).await.into_iter().map(|record| Stored {
        key: text(record.key),
        headers: record.headers.into_iter().map(|(name, value)| (name, text(value))).collect(),
        value_hex: record.payload.iter().map(|byte| format!("{byte:02x}")).collect(),
    });
    assert!(records.drained.len() > records.at_dump.len());
    assert_eq!(sent.collect::<Vec<_>>(), records.drained);
    assert_eq!(database.number("select count(*) - count(published_at) from outbox").await, 0);
    database
}

#[tokio::test]
async fn outbox_in_cdc_mode_stays_in_cdc_mode_after_the_upgrade() {
    let database = finish("cdc", "at-least-once").await;
    assert_eq!(database.number("select count(*) from outbox_shard where streamed").await, 64);
}

/// The old release sent a batch to Kafka, but did not mark its rows as published.
#[tokio::test]
async fn exactly_once_publisher_sends_no_duplicates_after_the_upgrade() {
    finish("exactly-once", "exactly-once").await;
}

#[tokio::test]
async fn outbox_converted_from_an_existing_table_keeps_its_old_rows_after_the_upgrade() {
    let database = finish("adopted", "at-least-once").await;
    assert_eq!(database.number("select keep_through_id from outbox_control").await, 6);
    assert_eq!(database.number("select count(*) from outbox").await, 8);
}

#[tokio::test]
async fn binary_payloads_and_tombstones_are_sent_with_the_same_bytes_after_the_upgrade() {
    finish("binary", "at-least-once").await;
}
