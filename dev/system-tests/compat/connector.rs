//! Takes over a source in connector mode from an earlier release. Its spill has two pending rows of `cup-3`, a parked
//! record of `cup-1` with one row behind it, and a parked row of `cup-2` that the release could not map.

use serde_json::json;

use crate::{
    fixture_path, json_fields,
    outboxes::{Release, RestoredOutbox, Stored, V1_2, V1_3, read_topic, restore},
};

const GAPS: &str = "select count(connector ->> 'gap') from box.outbox_stream";

/// Keeps the order of each key's records. Different keys have no defined order.
fn sorted_by_key(mut records: Vec<Stored>) -> Vec<Stored> {
    records.sort_by(|left, right| left.key.cmp(&right.key));
    records
}

async fn published_keys(topic: &str) -> Vec<String> {
    sorted_by_key(read_topic(topic).await).into_iter().map(|record| record.key).collect()
}

#[tokio::test]
async fn connector_publishes_its_spilled_and_parked_rows_after_the_upgrade() {
    finish(V1_2, 0).await;
}

#[tokio::test]
async fn stored_gap_can_be_accepted_after_the_upgrade() {
    finish(V1_3, 1).await;
}

async fn finish(release: Release, stored_gaps: i64) {
    let RestoredOutbox { database, mut brew, topic, expected } = restore(release, "connector").await;
    let file = fixture_path(release.commit, "outboxes/connector.properties");
    brew.env.insert("BREW__SOURCES__DEFAULT__DEBEZIUM", file);
    brew.run_publisher("migrate").await;
    assert_eq!(database.number(GAPS).await, stored_gaps);

    // A dump has no replication slot. This command creates it from the stored definition.
    brew.run("outbox accept-gap --why restored").await;
    assert_eq!(database.number(GAPS).await, 0);

    brew.run_publisher("--exit-when-drained").await;
    assert_eq!(published_keys(&topic).await, ["cup-1", "cup-3", "cup-3"]);
    json_fields::check(&brew, &[release.commit], "connector parked").await;

    brew.run("outbox redrive --all").await;
    brew.run_publisher("--exit-when-drained").await;
    assert_eq!(sorted_by_key(read_topic(&topic).await), sorted_by_key(expected));
    assert_eq!(brew.json("outbox parked").await, json!([]));
    json_fields::check(&brew, &[release.commit], "connector drained").await;

    database
        .execute(&format!("insert into events values (default, '{topic}', 'cup-4', 'filled', '{{}}')"))
        .await;
    brew.run_publisher("--exit-when-drained").await;
    assert_eq!(published_keys(&topic).await, ["cup-1", "cup-1", "cup-1", "cup-2", "cup-3", "cup-3", "cup-4"]);
}
