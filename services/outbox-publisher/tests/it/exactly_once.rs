//! Exactly-once delivery when a lane's owner freezes, is fenced, cannot reach Kafka, or loses its progress records.

use std::time::Duration;

use messaging::{Producer, admin};
use nix::sys::signal::Signal;

use crate::common::{Stage, terminate};

const TIMEOUTS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(25));

async fn source(stage: &Stage) -> String {
    stage.database.client().await.query_one("select outbox_source_name()", &[]).await.unwrap().get(0)
}

/// The publisher is frozen during a Kafka transaction, and resumes after another publisher has sent its rows.
#[tokio::test]
async fn a_frozen_lane_owner_causes_no_duplicates_when_it_resumes() {
    let stage = Stage::exactly_once(testkit::kafka()).await;
    stage.append(4000, 50).await;
    let frozen = stage.publisher(&[]);
    let progressed = async || (stage.pending().await < 3900).then_some(());
    testkit::until("some rows to be published", progressed).await;
    frozen.signal(Signal::SIGSTOP);
    // Postgres would terminate these sessions itself after `idle_in_transaction_timeout_ms`.
    let sessions = "select count(pg_terminate_backend(pid)) from pg_stat_activity
                     where datname = current_database() and application_name = 'brew-relay'";
    assert!(stage.number(sessions).await > 0);
    stage.drain().await;
    frozen.signal(Signal::SIGCONT);
    stage.append(400, 50).await;
    stage.until_published().await;
    terminate(frozen).await;
    assert_eq!(stage.assert_delivered().await.repeats, 0);
}

/// Another producer repeatedly takes the lanes' transactional ids. Each time, the owner's transaction fails, and the
/// owner takes the id back.
#[tokio::test]
async fn a_fenced_lane_owner_reconnects_without_duplicates() {
    let stage = Stage::exactly_once(testkit::kafka()).await;
    stage.append(4000, 50).await;
    let publisher = stage.publisher(&[]);
    let source = source(&stage).await;
    for round in 0..3 {
        let left = 3900 - 800 * round;
        let moved = async || (stage.pending().await < left).then_some(());
        testkit::until("some rows to be published", moved).await;
        for lane in 0..4 {
            let id = format!("brew-relay-{source}-{lane}");
            let other =
                Producer::connect_transactional(&stage.kafka, "somebody-else", &id, TIMEOUTS).await.unwrap();
            other.retire().await;
        }
    }
    stage.until_published().await;
    terminate(publisher).await;
    assert_eq!(stage.assert_delivered().await.repeats, 0);
}

/// A publisher that reaches Postgres but not Kafka releases its lane or the CDC leader lock, because another replica
/// may reach both.
#[tokio::test]
async fn a_publisher_without_kafka_releases_its_work_to_other_replicas() {
    let kafka = testkit::kafka();
    for stage in [Stage::exactly_once(kafka.clone()).await, Stage::cdc(kafka).await] {
        stage.append(400, 50).await;
        let admin = testkit::free_address();
        let settings = [("FAILPOINTS", "relay-connect=return"), ("BREW__ADMIN__ADDRESS", admin.as_str())];
        let cut_off = stage.publisher(&settings);
        testkit::until("the failed connection attempt", async || {
            testkit::http_get(&admin, "/readyz")
                .await
                .filter(|answer| answer.contains("producer is unavailable"))
        })
        .await;
        let other = stage.publisher(&[]);
        stage.until_published().await;
        for publisher in [cut_off, other] {
            terminate(publisher).await;
        }
        assert_eq!(stage.assert_delivered().await.repeats, 0);
    }
}

/// Only the progress topic shows that an unmarked batch was sent. Without it, the batch is sent again.
#[tokio::test]
async fn a_lost_progress_topic_causes_duplicates_but_no_loss() {
    let stage = Stage::exactly_once(testkit::kafka()).await;
    stage.append(400, 50).await;
    let dead = stage.publisher(&[("FAILPOINTS", "relay-all-acked=return")]).ended().await;
    assert!(!dead.success());
    assert_eq!(stage.pending().await, 400, "nothing was marked");
    let source = source(&stage).await;
    let progress = events::topic::progress(&source);
    admin::delete(&stage.kafka, &[&progress], TIMEOUTS.0).await.unwrap();
    let gone = async || {
        let topics = admin::topics(&stage.kafka, TIMEOUTS.0).await.unwrap();
        (!topics.contains_key(&progress)).then_some(())
    };
    testkit::until("the topic to be gone", gone).await;
    testkit::progress_topic(&stage.kafka, &source).await;
    stage.drain().await;
    assert!(stage.assert_delivered().await.repeats > 0);
}

/// The ids of these rows do not fit in one progress record. The rows are sent in several batches, and none is parked.
#[tokio::test]
async fn a_batch_is_limited_by_the_size_of_its_progress_record() {
    let stage = Stage::exactly_once(testkit::kafka()).await;
    stage.append(6000, 50).await;
    stage.drain_with(&[("BREW__KAFKA__MAX_MESSAGE_BYTES", "3000")]).await;
    assert_eq!(stage.assert_delivered().await.repeats, 0);
}
