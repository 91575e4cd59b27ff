//! Tests of exactly-once delivery when a publisher freezes, when it cannot reach Kafka, and when Kafka fences its
//! producer. Also tests the progress topic, in which publishers record the rows that they have sent.

use std::time::Duration;

use messaging::{admin, producer::Producer};
use nix::sys::signal::Signal;

use crate::common::{Stage, terminate};

const TIMEOUTS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(25));

async fn source(stage: &Stage) -> String {
    stage.database.client().await.query_one("select outbox_source_name()", &[]).await.unwrap().get(0)
}

/// One publisher is frozen during a Kafka transaction. A second publisher sends the same rows, and then the first one
/// resumes.
#[tokio::test]
async fn exactly_once_publisher_sends_no_duplicates_when_it_resumes_after_being_frozen() {
    let stage = Stage::exactly_once(testkit::kafka()).await;
    stage.append(4000, 50).await;
    let frozen = stage.publisher(&[]);
    let progressed = async || (stage.pending().await < 3900).then_some(());
    testkit::until("some rows to be published", progressed).await;
    frozen.signal(Signal::SIGSTOP);
    // Terminate the frozen publisher's sessions now to save time. Postgres would do so itself after
    // `idle_in_transaction_timeout_ms`.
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

/// Another Kafka producer repeatedly connects with the publisher's transactional ids, which fences the publisher's
/// producers. Each time, the publisher's Kafka transaction fails, and the publisher reconnects with the same
/// transactional id.
#[tokio::test]
async fn exactly_once_publisher_reconnects_without_duplicates_after_kafka_fences_its_producer() {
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

/// A publisher that can reach Postgres but not Kafka must release its locks, because another replica may be able to
/// reach both servers. This applies both to the locks of exactly-once delivery and to the CDC leader lock.
#[tokio::test]
async fn publisher_that_cannot_reach_kafka_lets_another_replica_publish_the_outbox() {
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

/// The publisher crashes after it has sent a batch and before it marks the rows. The progress topic then holds the only
/// evidence that the batch was sent. The test deletes that topic, so the batch is sent again.
#[tokio::test]
async fn exactly_once_sends_duplicates_but_loses_no_event_if_its_progress_topic_is_deleted() {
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

/// Each batch writes one progress record that lists the ids of its rows, and the ids of 6,000 rows do not fit in a
/// 3,000-byte record. The publisher must send the rows in several batches, and park none of them.
#[tokio::test]
async fn exactly_once_splits_a_batch_whose_row_ids_do_not_fit_in_one_progress_record() {
    let stage = Stage::exactly_once(testkit::kafka()).await;
    stage.append(6000, 50).await;
    stage.drain_with(&[("BREW__KAFKA__MAX_MESSAGE_BYTES", "3000")]).await;
    assert_eq!(stage.assert_delivered().await.repeats, 0);
}
