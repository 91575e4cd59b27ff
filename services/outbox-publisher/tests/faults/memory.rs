//! A publisher returns the memory that a backlog has used.

use std::time::Duration;

use messaging::KafkaOptions;
use testkit::Service;

use crate::common::{PROGRAM, Stage};

const AGGREGATES: u32 = 10_000;

#[tokio::test]
async fn publisher_returns_half_of_the_memory_of_a_backlog_within_a_minute() {
    if !testkit::can_measure_memory() {
        return;
    }
    let stage = Stage::polling(KafkaOptions { partitions: 48, ..testkit::kafka() }).await;
    // `Stage::publisher` would set a small batch size.
    let publisher = Service::start(PROGRAM, &[], &stage.settings(&[]));
    stage.append(500, AGGREGATES).await;
    stage.until_published().await;
    let before = publisher.resident_mb();

    stage.append(150_000, AGGREGATES).await;
    stage.until_published().await;
    let peak = publisher.peak_resident_mb();
    assert!(peak > before + 20, "the backlog is too small: {before} MB before it, and {peak} MB at its peak");

    let has_shrunk = async || {
        stage.append(50, AGGREGATES).await;
        (publisher.resident_mb() <= before.midpoint(peak)).then_some(())
    };
    testkit::within(Duration::from_secs(60), "the memory to return", has_shrunk).await;
    eprintln!("{before} MB before a backlog, {peak} MB at its peak, {} MB after it", publisher.resident_mb());

    stage.finish([publisher]).await;
}
