//! Restores an earlier release's Kafka records and consumer group offsets from the fixtures.

use std::{collections::BTreeMap, time::Duration};

use messaging::{Offsets, Record, group::Group, producer::Producer};
use serde::Deserialize;
use tokio::time::Instant;

use crate::fixture;

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
pub(crate) struct StoredRecord {
    topic: String,
    partition: i32,
    offset: i64,
    /// The groups that had committed an offset past this record.
    consumed_by: Vec<String>,
    key: String,
    headers: Vec<(String, String)>,
    payload: String,
}

#[derive(Deserialize)]
struct StoredGroup {
    offsets: Offsets,
    /// The commits' metadata, which makes the receiver compare the offsets with those in the inbox.
    metadata: String,
}

pub(crate) async fn restore_group(release: &str, file: &str, name: &str) {
    let stored: StoredGroup = serde_json::from_str(&fixture(release, file)).unwrap();
    let group = Group::new(&testkit::kafka(), name).unwrap();
    testkit::commit(&group, stored.offsets, &stored.metadata).await;
}

pub(crate) fn read(release: &str, file: &str) -> Vec<StoredRecord> {
    fixture(release, file).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Writes the records of `release` to the shop's topics, which must exist and be empty, and commits the consumer
/// groups' offsets.
///
/// The offsets are needed to test the redrive of a dead letter. Without them, inventory-service would read the
/// dead-lettered record again from its original topic and apply it. The test would then pass even if the redrive did
/// nothing.
pub(crate) async fn load(release: &str) {
    let records = read(release, "records.jsonl");
    produce(&records).await;

    let mut groups: BTreeMap<&str, Vec<&StoredRecord>> = BTreeMap::new();
    for record in &records {
        for group in &record.consumed_by {
            groups.entry(group.as_str()).or_default().push(record);
        }
    }
    for (name, consumed) in groups {
        // The last record of each partition determines its offset.
        let offsets = consumed.iter().map(|record| (&*record.topic, record.partition, record.offset + 1));
        testkit::commit(&Group::new(&testkit::kafka(), name).unwrap(), offsets.collect(), "").await;
    }
}

/// Writes `records` to Kafka, and asserts that each lands at its original partition and offset. The position must
/// match, because dead letters and the stored operator decisions identify a record by its partition and offset.
pub(crate) async fn produce(records: &[StoredRecord]) {
    let mut producer = Producer::connect(&testkit::kafka(), "compat", TIMEOUT).await.unwrap();
    for stored in records {
        let headers = stored.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect();
        let record = Record::new(&stored.topic, stored.key.as_bytes(), stored.payload.as_bytes(), headers);
        let sent = producer.send(vec![record], Instant::now() + TIMEOUT).await;
        let position = sent.acks[0].as_ref().map(|ack| (ack.partition, ack.offset));
        assert_eq!(position, Some((stored.partition, stored.offset)), "{}: {sent:?}", stored.topic);
    }
    producer.retire().await;
}
