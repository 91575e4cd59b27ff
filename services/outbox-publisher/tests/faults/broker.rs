//! Tests of publishing while a Kafka broker crashes or freezes, or while produce requests or acks are delayed or lost.

use std::time::Duration;

use nix::sys::signal::Signal;
use testkit::{Broker, Proxy, Replies};

use crate::{
    common::{Stage, terminate},
    support::{rounds, until_partly_published},
};

/// A number of aggregates that is large enough for every Kafka partition to receive records.
const AGGREGATES: u32 = 100;

/// A number of aggregates that is small enough for one batch to contain several events of each aggregate.
const FEW_AGGREGATES: u32 = 10;

async fn two_publishers(stage: &Stage) -> [testkit::Service; 2] {
    let publishers = [stage.publisher(&[]), stage.publisher(&[])];
    stage.append(20_000, AGGREGATES).await;
    until_partly_published(stage).await;
    publishers
}

#[tokio::test]
async fn polling_loses_no_event_if_the_broker_crashes() {
    let broker = Broker::start().await;
    let stage = Stage::polling(broker.options()).await;
    kill_and_restart(broker, stage).await;
}

#[tokio::test]
async fn cdc_loses_no_event_if_the_broker_crashes() {
    let broker = Broker::start().await;
    let stage = Stage::cdc(broker.options()).await;
    kill_and_restart(broker, stage).await;
}

async fn kill_and_restart(mut broker: Broker, stage: Stage) {
    let publishers = two_publishers(&stage).await;
    broker.kill().await;
    // Wait until no publisher has an open Postgres transaction. Each publisher must mark the rows that Kafka
    // acknowledged before the crash, and must then release its shard locks while the broker is down.
    let claims = "select count(*) from pg_stat_activity where datname = current_database()
                   and application_name = 'brew-relay' and state = 'idle in transaction'";
    testkit::until("the claims to end", async || (stage.number(claims).await == 0).then_some(())).await;
    broker.restart().await;
    stage.finish(publishers).await;
}

/// For each batch, fault injection adds a 50 ms delay between committing the Kafka transaction and marking the rows as
/// published. The test is therefore likely to kill the broker between these two steps.
#[tokio::test]
async fn exactly_once_sends_no_duplicates_if_the_broker_crashes() {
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

/// Inserts keep succeeding during the outage. Killing a publisher during the outage loses no event and causes no
/// duplicate.
#[tokio::test]
async fn rows_written_during_a_broker_outage_are_later_published_without_duplicates() {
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

/// A proxy holds back a produce request until it times out. The publisher then creates a new Kafka producer, which
/// sends the same records again, followed by later events. When the old request finally reaches the broker, its records
/// are duplicates, and the first copies of all events are still in order.
#[tokio::test]
async fn a_delayed_produce_request_causes_duplicates_but_no_reordering() {
    let proxy = Proxy::start().await;
    let broker = Broker::behind(&proxy).await;
    let stage = Stage::polling(broker.options()).await;
    let publisher = stage.publisher(&[("BREW__RELAY__SEND_DEADLINE_MS", "1000")]);
    warm_up(&stage).await;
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

/// Publishes a few events to each partition, because a new broker's first writes can exceed a one-second send deadline.
/// Without this warm-up, the publisher could be backing off when the test injects its fault, and would have no request
/// in flight.
async fn warm_up(stage: &Stage) {
    stage.append(200, AGGREGATES).await;
    stage.until_published().await;
}

/// Whether `request` is a Kafka Produce request. The API key follows the four-byte length of a request, and key 0 is
/// Produce.
fn is_produce(request: &[u8]) -> bool {
    request.get(4..6) == Some(&[0, 0])
}

/// The broker is frozen for 30 seconds, which exceeds both `relay.send_deadline_ms` and `relay.send_deadline_cap_ms`.
#[tokio::test]
async fn polling_loses_no_event_if_the_broker_freezes() {
    let broker = Broker::start().await;
    let stage = Stage::polling(broker.options()).await;
    freeze_and_thaw(broker, stage).await;
}

#[tokio::test]
async fn cdc_loses_no_event_if_the_broker_freezes() {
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
async fn publisher_sends_duplicates_but_loses_no_event_if_acks_are_lost() {
    let proxy = Proxy::start().await;
    let broker = Broker::behind(&proxy).await;
    let stage = Stage::polling(broker.options()).await;
    let deadline = [("BREW__RELAY__SEND_DEADLINE_MS", "1000")];
    let publisher = stage.publisher(&deadline);
    warm_up(&stage).await;
    let before = stage.assert_delivered().await.repeats;
    stage.append(5000, FEW_AGGREGATES).await;
    until_partly_published(&stage).await;
    proxy.replies(Replies::Lost);
    tokio::time::timeout(Duration::from_secs(5), stage.until_published()).await.unwrap_err();
    proxy.replies(Replies::Pass);
    stage.until_published().await;
    terminate(publisher).await;
    assert!(stage.assert_delivered().await.repeats > before, "no ack was lost");
}

/// Tests the safeguards that docs/design/producer.md describes under "Preventing false acks", on real brokers.
///
/// A frozen follower broker drops out of the in-sync replicas. Too few replicas are then in sync, so the partition
/// leader rejects records until the follower returns. In that situation, a new producer with several requests in flight
/// could report success for records that no broker stored. A publisher replaces its producer after each timeout, so the
/// test sets a short send deadline to get many new producers. Every row that is marked as published must be in the
/// topic.
#[tokio::test]
async fn every_published_row_is_in_kafka_after_a_broker_leaves_and_rejoins_the_in_sync_replicas() {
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
            // Keep the follower frozen for 12 seconds, because Kafka's controller removes a broker from the in-sync
            // replicas after 9 seconds without a heartbeat.
            tokio::time::timeout(Duration::from_secs(12), stage.until_published()).await.unwrap_err();
            second.thaw();
            stage.until_published().await;
        }
        stage.finish(publishers).await;
    }
    drop(second);
}
