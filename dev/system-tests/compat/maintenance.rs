//! Upgrades an outbox with an overdue partition. A parked row keeps maintenance from dropping that partition.

use std::time::Duration;

use outbox::maintenance::{overdue_partitions, recent_overdue};

use crate::{
    json_fields,
    outboxes::{Release, RestoredOutbox, V1_4, V1_6, read_topic, restore},
};

const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

#[tokio::test]
async fn overdue_partition_keeps_its_cause_and_its_row_after_the_upgrade() {
    for release in [V1_4, V1_6] {
        finish(release).await;
    }
}

async fn finish(release: Release) {
    let RestoredOutbox { database, brew, topic, expected } = restore(release, "maintenance").await;
    brew.run_publisher("migrate").await;
    let client = database.client().await;

    // Only the stored history knows the cause.
    let overdue = overdue_partitions(&client, Some(RETENTION)).await.unwrap();
    assert_eq!(overdue.iter().filter(|partition| partition.cause() == "unpublished_rows").count(), 1);

    // Stored findings expire after 15 minutes.
    database.execute("update outbox_control set overdue_at = now()").await;
    let findings = recent_overdue(&client).await.unwrap();
    assert!(matches!(&findings[..], [only] if only.found.contains("outbox_20200101")));
    json_fields::check(&brew, release.commit, "maintenance overdue").await;

    brew.run("outbox redrive --all").await;
    brew.run_publisher("--exit-when-drained").await;
    assert_eq!(read_topic(&topic).await, expected);
}
