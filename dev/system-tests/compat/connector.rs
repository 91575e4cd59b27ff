//! Takes over a source in connector mode from an earlier release. Its spill has two pending rows of `cup-3`, a parked
//! record of `cup-1` with one row behind it, and a parked row of `cup-2` that the release could not map.

use serde_json::json;
use testkit::{TestDatabase, until};

use crate::{
    fixture_path, json_fields,
    outboxes::{
        Release, RestoredOutbox, Stored, V1_2, V1_3, V1_4, V1_6, read_topic, restore, start_waiting_publisher,
    },
};

/// Version 1.3.0 stores its gap in `connector`, and later versions store theirs in `gaps`.
const GAPS: &str = "
    select cause from box.outbox_stream, jsonb_to_recordset(gaps) as gap (cause text)
    union all
    select connector ->> 'gap' from box.outbox_stream where connector ->> 'gap' is not null";

async fn gap_causes(database: &TestDatabase) -> Vec<String> {
    let rows = database.client().await.query(GAPS, &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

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

#[tokio::test]
async fn gap_of_a_running_stream_can_be_accepted_after_the_upgrade() {
    for release in [V1_4, V1_6] {
        finish(release, 1).await;
    }
}

async fn finish(release: Release, stored_gaps: usize) {
    let RestoredOutbox { database, mut brew, topic, expected } = restore(release, "connector").await;
    let file = fixture_path(release.commit, "outboxes/connector.properties");
    brew.env.insert("BREW__SOURCES__DEFAULT__DEBEZIUM", file);
    let publisher = start_waiting_publisher(&brew, &topic).await;
    publisher.freeze();

    brew.run_publisher("migrate").await;
    let causes = gap_causes(&database).await;
    assert_eq!(causes.len(), stored_gaps);

    // A dump has no replication slot. This command creates it from the stored definition.
    let accepted = brew.run("outbox accept-gap --why restored").await;
    assert!(causes.iter().all(|cause| accepted.contains(cause)), "{accepted}");
    assert_eq!(gap_causes(&database).await, [""; 0]);

    publisher.thaw();
    publisher.until_ready().await;
    until("the spilled rows", async || (read_topic(&topic).await.len() >= 3).then_some(())).await;
    publisher.stop().await;
    assert_eq!(published_keys(&topic).await, ["cup-1", "cup-3", "cup-3"]);
    json_fields::check(&brew, release.commit, "connector parked").await;

    brew.run("outbox redrive --all").await;
    brew.run_publisher("--exit-when-drained").await;
    assert_eq!(sorted_by_key(read_topic(&topic).await), sorted_by_key(expected));
    assert_eq!(brew.json("outbox parked").await, json!([]));
    json_fields::check(&brew, release.commit, "connector drained").await;

    database
        .execute(&format!("insert into events values (default, '{topic}', 'cup-4', 'filled', '{{}}')"))
        .await;
    brew.run_publisher("--exit-when-drained").await;
    assert_eq!(published_keys(&topic).await, ["cup-1", "cup-1", "cup-1", "cup-2", "cup-3", "cup-3", "cup-4"]);
}
