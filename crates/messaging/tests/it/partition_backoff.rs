//! A partition that accepts no writes does not block the other partitions.

use std::{collections::BTreeSet, time::Duration};

use messaging::{
    EmbeddedBroker, Headers, KafkaOptions, Partitioner, Record,
    producer::{Producer, ProducerFailure, RefusedReason, SendOutcome},
    reader::read_all,
};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use tokio::time::Instant;

use crate::false_ack::mock_cluster;

const TIMEOUT: Duration = Duration::from_secs(20);
const TOPIC: &str = "t";
const PARTITIONS: usize = 6;
const LEADERLESS: usize = 2;

/// Builds ten records for each key.
fn batch(keys: &[String]) -> Vec<Record<'_>> {
    let each = |_| keys.iter().map(|key| Record::new(TOPIC, key.as_bytes(), b"x", Headers::default()));
    (0..10).flat_map(each).collect()
}

/// Asserts that no record for the partition [`LEADERLESS`] is acknowledged, and that the first record of each key in
/// that partition is refused. Also asserts that all records for the other partitions are acknowledged.
fn assert_only_leaderless_is_refused(keys: &[String], outcome: &SendOutcome) {
    let is_leaderless = |position: usize| {
        Partitioner::Murmur2.partition_of(keys[position % keys.len()].as_bytes(), PARTITIONS) == LEADERLESS
    };
    for (position, ack) in outcome.acks.iter().enumerate() {
        assert_eq!(ack.is_none(), is_leaderless(position), "record {position}: {ack:?}");
    }
    let refused: BTreeSet<usize> = outcome.refused.iter().map(|(position, _)| *position).collect();
    let first = (0..keys.len()).filter(|position| is_leaderless(*position)).collect();
    assert_eq!(refused, first);
    assert!(outcome.refused.iter().all(|(_, reason)| matches!(reason, RefusedReason::PartitionAway(_))));
}

#[tokio::test]
async fn producer_skips_a_leaderless_partition_and_still_sends_to_the_others() {
    let broker = EmbeddedBroker::start(&[(TOPIC.to_owned(), PARTITIONS)]).unwrap();
    let options = KafkaOptions::new(broker.brokers());
    broker.set_leader(TOPIC, LEADERLESS, false).unwrap();
    let keys: Vec<String> = (0..40).map(|key| format!("key-{key}")).collect();
    let mut producer = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
    let outcome = producer.send(batch(&keys), Instant::now() + TIMEOUT).await;
    assert_eq!(outcome.failure, Some(ProducerFailure::Silent));
    assert_only_leaderless_is_refused(&keys, &outcome);

    let avoided = producer.avoided();
    producer.retire().await;
    let mut next = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
    next.avoid(avoided);
    let outcome = next.send(batch(&keys), Instant::now() + TIMEOUT).await;
    assert_eq!(outcome.failure, None, "the leaderless partition was tried again");
    assert_only_leaderless_is_refused(&keys, &outcome);
    next.retire().await;

    broker.set_leader(TOPIC, LEADERLESS, true).unwrap();
    let mut fresh = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
    let outcome = fresh.send(batch(&keys), Instant::now() + TIMEOUT).await;
    assert!(outcome.failure.is_none() && outcome.acks.iter().all(Option::is_some), "{outcome:?}");
    fresh.retire().await;
}

/// After an authorization failure, the producer must be replaced. The new producer takes over the list of skipped
/// partitions, and sends nothing to the partition that denied the write.
#[tokio::test]
async fn replacement_producer_skips_a_partition_that_returned_an_authorization_error() {
    let (cluster, options) = mock_cluster(TOPIC);
    let error = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
    cluster.request_errors(RDKafkaApiKey::Produce, &[error]);
    let keys = ["a".to_owned()];
    let mut producer = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
    let outcome = producer.send(batch(&keys), Instant::now() + TIMEOUT).await;
    assert!(matches!(outcome.failure, Some(ProducerFailure::Unauthorized(_))), "{:?}", outcome.failure);
    let refused = [(0, RefusedReason::PartitionAway("not authorized"))];
    assert_eq!(outcome.refused, refused);

    let avoided = producer.avoided();
    producer.retire().await;
    let mut next = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
    next.avoid(avoided);
    let outcome = next.send(batch(&keys), Instant::now() + TIMEOUT).await;
    assert_eq!((outcome.failure, outcome.refused.as_slice()), (None, refused.as_slice()));
    next.retire().await;
}

#[tokio::test]
async fn record_for_a_chosen_leaderless_partition_goes_to_no_other() {
    let broker = EmbeddedBroker::start(&[(TOPIC.to_owned(), PARTITIONS)]).unwrap();
    let options = KafkaOptions::new(broker.brokers());
    let keys = ["a".to_owned()];
    let chosen = (Partitioner::Murmur2.partition_of(b"a", PARTITIONS) + 1) % PARTITIONS;
    broker.set_leader(TOPIC, chosen, false).unwrap();
    let mut records = batch(&keys);
    records[9].partition = Some(chosen);

    let mut producer = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
    let outcome = producer.send(records, Instant::now() + TIMEOUT).await;
    producer.retire().await;

    assert_eq!(outcome.acks[9], None);
    broker.set_leader(TOPIC, chosen, true).unwrap();
    assert_eq!(read_all(&options, TOPIC, TIMEOUT).await.unwrap().len(), 9);
}
