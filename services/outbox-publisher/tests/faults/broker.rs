//! A broker that crashes or freezes, and requests or acks that are delayed or lost.

use std::time::Duration;

use nix::sys::signal::Signal;
use testkit::{Broker, Proxy, Replies};

use crate::{
    common::{Stage, terminate},
    support::{rounds, until_partly_published},
};

/// Enough aggregates for every partition to receive records.
const AGGREGATES: u32 = 100;

/// Few enough aggregates for a batch to contain several events of each.
const FEW_AGGREGATES: u32 = 10;

async fn two_publishers(stage: &Stage) -> [testkit::Service; 2] {
    let publishers = [stage.publisher(&[]), stage.publisher(&[])];
    stage.append(20_000, AGGREGATES).await;
    until_partly_published(stage).await;
    publishers
}

#[tokio::test]
async fn a_broker_crash_loses_nothing() {
    let broker = Broker::start().await;
    let stage = Stage::polling(broker.options()).await;
    kill_and_restart(broker, stage).await;
}

#[tokio::test]
async fn a_broker_crash_loses_nothing_in_cdc_mode() {
    let broker = Broker::start().await;
    let stage = Stage::cdc(broker.options()).await;
    kill_and_restart(broker, stage).await;
}

async fn kill_and_restart(mut broker: Broker, stage: Stage) {
    let publishers = two_publishers(&stage).await;
    broker.kill().await;
    // The publishers mark the acknowledged rows. After that, none of them may hold a shard while the broker is down.
    let claims = "select count(*) from pg_stat_activity where datname = current_database()
                   and application_name = 'brew-relay' and state = 'idle in transaction'";
    testkit::until("the claims to end", async || (stage.number(claims).await == 0).then_some(())).await;
    broker.restart().await;
    stage.finish(publishers).await;
}

/// The fail point delays each batch for 50 ms between the Kafka commit and the mark, so that kills land there.
#[tokio::test]
async fn a_broker_crash_between_the_kafka_commit_and_the_mark_causes_no_duplicates() {
    let mut broker = Broker::start().await;
    let stage = Stage::exactly_once(broker.options()).await;
    let slow = [("FAILPOINTS", "relay-all-acked=delay(50)")];
    let publishers = [stage.publisher(&slow), stage.publisher(&slow)];
    for _ in 0..3 {
        stage.append(4000, AGGREGATES).await;
        until_partly_published(&stage).await;
        broker.kill().await;
        broker.restart().await;
    }
    assert_eq!(stage.finish(publishers).await.repeats, 0);
}

/// Inserts keep succeeding during the outage. Killing a publisher in the meantime changes nothing.
#[tokio::test]
async fn rows_stay_pending_during_a_broker_outage() {
    let mut broker = Broker::start().await;
    let stage = Stage::polling(broker.options()).await;
    broker.kill().await;
    for _ in 0..2 {
        let publisher = stage.publisher(&[]);
        stage.append(50, AGGREGATES).await;
        tokio::time::timeout(Duration::from_secs(8), stage.until_published()).await.unwrap_err();
        publisher.signal(Signal::SIGKILL);
        assert!(!publisher.ended().await.success());
    }
    assert_eq!(stage.pending().await, 100);
    broker.restart().await;
    stage.drain().await;
    let history = stage.assert_delivered().await;
    assert_eq!((history.ids.len(), history.repeats), (100, 0));
}

/// A produce request times out, and a new producer sends its records and later events. The old request then reaches the
/// broker. Its records are duplicates, and the first occurrences stay in order.
#[tokio::test]
async fn a_late_request_causes_duplicates_but_no_reordering() {
    let proxy = Proxy::start().await;
    let broker = Broker::behind(&proxy).await;
    let stage = Stage::polling(broker.options()).await;
    let publisher = stage.publisher(&[("BREW__RELAY__SEND_DEADLINE_MS", "1000")]);
    stage.append(2000, FEW_AGGREGATES).await;
    until_partly_published(&stage).await;
    proxy.hold(is_produce);
    stage.until_published().await;
    stage.append(1000, AGGREGATES).await;
    stage.until_published().await;
    terminate(publisher).await;
    let before = stage.assert_delivered().await.repeats;
    proxy.release();
    testkit::until("the late request", async || {
        (stage.assert_delivered().await.repeats > before).then_some(())
    })
    .await;
}

/// The API key follows the four-byte length of a request. Key 0 is Produce.
fn is_produce(request: &[u8]) -> bool {
    request.get(4..6) == Some(&[0, 0])
}

/// The broker is frozen for 30 seconds, which exceeds the send deadline and its cap.
#[tokio::test]
async fn a_frozen_broker_loses_nothing() {
    let broker = Broker::start().await;
    let stage = Stage::polling(broker.options()).await;
    freeze_and_thaw(broker, stage).await;
}

#[tokio::test]
async fn a_frozen_broker_loses_nothing_in_cdc_mode() {
    let broker = Broker::start().await;
    let stage = Stage::cdc(broker.options()).await;
    freeze_and_thaw(broker, stage).await;
}

async fn freeze_and_thaw(broker: Broker, stage: Stage) {
    let publishers = two_publishers(&stage).await;
    broker.freeze();
    tokio::time::timeout(Duration::from_secs(30), stage.until_published()).await.unwrap_err();
    broker.thaw();
    stage.finish(publishers).await;
}

/// The broker stores the records, but its acks never arrive. The publisher sends those records again.
#[tokio::test]
async fn lost_acks_cause_only_duplicates() {
    let proxy = Proxy::start().await;
    let broker = Broker::behind(&proxy).await;
    let stage = Stage::polling(broker.options()).await;
    let deadline = [("BREW__RELAY__SEND_DEADLINE_MS", "1000")];
    let publisher = stage.publisher(&deadline);
    stage.append(5000, FEW_AGGREGATES).await;
    until_partly_published(&stage).await;
    proxy.replies(Replies::Lost);
    tokio::time::timeout(Duration::from_secs(5), stage.until_published()).await.unwrap_err();
    proxy.replies(Replies::Pass);
    stage.until_published().await;
    terminate(publisher).await;
    assert!(stage.assert_delivered().await.repeats > 0, "no ack was lost");
}

/// Tests "Preventing false acks" in docs/design/producer.md on real brokers.
///
/// A frozen follower drops out of the in-sync replicas, so the leader rejects records until the follower returns. A new
/// producer with several requests in flight could then report success for records that no broker stored. The short
/// deadline makes the publishers create many new producers. Every marked row must be in the topic.
#[tokio::test]
async fn acknowledged_records_are_stored_while_the_in_sync_replicas_change() {
    let broker = Broker::start().await;
    let second = broker.second().await;
    let topic = testkit::topic_on_two(&broker.options()).await;
    let stage = Stage::with_topic(broker.options(), topic).await;
    let deadline = [("BREW__RELAY__SEND_DEADLINE_MS", "1000"), ("BREW__RELAY__SEND_DEADLINE_CAP_MS", "1000")];
    for replicas in [1, 2, 4] {
        let publishers: Vec<_> = (0..replicas).map(|_| stage.publisher(&deadline)).collect();
        for _ in 0..rounds().max(3) {
            stage.append(2_000, AGGREGATES).await;
            until_partly_published(&stage).await;
            second.freeze();
            // This exceeds the 9 seconds after which the controller fences a broker.
            tokio::time::timeout(Duration::from_secs(12), stage.until_published()).await.unwrap_err();
            second.thaw();
            stage.until_published().await;
        }
        stage.finish(publishers).await;
    }
    drop(second);
}
