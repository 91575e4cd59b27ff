//! Fires the timers that an earlier release has scheduled. Three of them are due, and `distant` is not.

use serde_json::json;

use crate::{
    json_fields,
    outboxes::{Release, RestoredOutbox, Stored, V1_2, V1_6, read_topic, restore},
};

/// A timer's event is created when the timer fires, so its creation time differs from the recorded one.
fn without_creation_time(mut records: Vec<Stored>) -> Vec<Stored> {
    for record in &mut records {
        record.headers.retain(|(name, _)| name != "outbox-created-at");
    }
    records
}

#[tokio::test]
async fn waiting_timers_fire_in_order_with_their_event_ids_after_the_upgrade() {
    for release in [V1_2, V1_6] {
        finish(release).await;
    }
}

async fn finish(release: Release) {
    let RestoredOutbox { database, brew, topic, expected } = restore(release, "timers").await;
    brew.run_publisher("migrate").await;
    json_fields::check(&brew, release.commit, "timers waiting").await;

    brew.run_publisher("--exit-when-drained").await;
    assert_eq!(without_creation_time(read_topic(&topic).await), without_creation_time(expected));
    json_fields::check(&brew, release.commit, "timers fired").await;
    brew.run_publisher("doctor").await;

    assert_eq!(database.number("select count(*) where outbox_cancel('distant')").await, 1);
    assert_eq!(brew.json("outbox timers").await, json!([]));
}
