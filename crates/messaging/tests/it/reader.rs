//! The readers return exactly the committed records in the requested range.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use messaging::{
    Error, Headers, Partitioner, Record, admin,
    producer::Producer,
    reader::{Ends, fold, follow, read_all, read_from},
};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use testkit::{kafka, topic, until};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::false_ack::mock_cluster;

const TIMEOUT: Duration = Duration::from_secs(20);

async fn write(topic: &str, numbers: std::ops::Range<u32>) {
    let keys: Vec<String> = numbers.map(|number| number.to_string()).collect();
    let records: Vec<Record<'_>> =
        keys.iter().map(|key| Record::new(topic, key.as_bytes(), b"{}", Headers::default())).collect();
    testkit::send(&kafka(), records).await;
}

/// Also checks that `Ends::sum` and `fold` count all records, including those written before `follow` was called.
#[tokio::test]
async fn topic_follower_receives_only_the_records_written_after_it_started() {
    let topic = topic(&kafka(), None).await;
    let ends = Ends::of(&kafka(), &topic, TIMEOUT).await.unwrap();
    assert_eq!(ends.sum().await.unwrap(), 0);
    write(&topic, 0..10).await;
    assert_eq!(ends.sum().await.unwrap(), 10);

    let received = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&received);
    let shutdown = CancellationToken::new();
    let visit = move |record: messaging::Received| sink.lock().unwrap().push(record.key);
    let follower = follow(&kafka(), &topic, TIMEOUT, visit, shutdown.clone()).await.unwrap();
    write(&topic, 10..30).await;
    until("the follower", async || (received.lock().unwrap().len() == 20).then_some(())).await;
    shutdown.cancel();
    follower.await.unwrap().unwrap();
    let mut keys = received.lock().unwrap().clone();
    keys.sort();
    assert_eq!(keys, (10..30).map(|number| number.to_string().into_bytes()).collect::<Vec<_>>());

    assert_eq!(ends.sum().await.unwrap(), 30);
    let count = |count: &mut usize, _| *count += 1;
    assert_eq!(fold(&kafka(), &topic, TIMEOUT, 0, count).await.unwrap(), 30);
}

#[tokio::test]
async fn partition_reader_ends_a_chunk_when_the_total_payload_size_reaches_the_limit() {
    let topic = topic(&kafka(), None).await;
    write(&topic, 0..100).await;
    let all = read_all(&kafka(), &topic, TIMEOUT).await.unwrap();
    let expected: Vec<i64> =
        all.iter().filter(|record| record.partition == 3).map(|record| record.offset).collect();
    let (mut read, mut more) = (Vec::new(), true);
    while more {
        let from = read.last().map_or(0, |last| last + 1);
        // Each payload has two bytes, so the fifth record takes a chunk past the limit of nine bytes.
        let chunk = read_from(&kafka(), &topic, (3, from), 9, TIMEOUT).await.unwrap();
        assert_eq!(chunk.records.len(), if chunk.more { 5 } else { expected.len() % 5 });
        (more, read) =
            (chunk.more, [read, chunk.records.iter().map(|record| record.offset).collect()].concat());
    }
    assert!(expected.len() > 5 && read == expected, "{expected:?} {read:?}");
}

/// A reader gets an error when its connection is lost, and must continue once the broker is back.
#[tokio::test]
async fn topic_readers_continue_after_a_broker_outage() {
    let (cluster, kafka) = mock_cluster("t");
    let write = async || {
        let mut producer = Producer::connect(&kafka, "test", TIMEOUT).await.unwrap();
        let record = Record::new("t", b"k", b"{}", Headers::default());
        let outcome = producer.send(vec![record], Instant::now() + TIMEOUT).await;
        assert_eq!(outcome.failure, None);
    };
    write().await;
    let (sender, mut offsets) = tokio::sync::mpsc::unbounded_channel();
    let shutdown = CancellationToken::new();
    let visit = move |record: messaging::Received| sender.send(record.offset).unwrap();
    let follower = follow(&kafka, "t", TIMEOUT, visit, shutdown.clone()).await.unwrap();
    write().await;
    assert_eq!(offsets.recv().await, Some(1));

    cluster.broker_down(1).unwrap();
    let reader = tokio::spawn({
        let kafka = kafka.clone();
        async move { read_all(&kafka, "t", TIMEOUT).await }
    });
    let refused = Producer::connect(&kafka, "test", Duration::from_millis(500)).await;
    assert!(matches!(refused, Err(Error::BrokerAway(_))));
    cluster.broker_up(1).unwrap();
    write().await;
    assert_eq!(offsets.recv().await, Some(2));
    assert!(reader.await.unwrap().unwrap().len() >= 2);
    shutdown.cancel();
    follower.await.unwrap().unwrap();
}

/// A partition has no leader just after its topic is created, and during a leader change.
#[tokio::test]
async fn end_offset_request_is_retried_while_a_partition_has_no_leader() {
    let (cluster, kafka) = mock_cluster("t");
    let ends = Ends::of(&kafka, "t", TIMEOUT).await.unwrap();
    let refuse = || {
        let error = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION;
        cluster.request_errors(RDKafkaApiKey::ListOffsets, &[error; 5]);
    };
    refuse();
    assert_eq!(ends.sum().await.unwrap(), 0);
    refuse();
    assert_eq!(admin::offsets(&kafka, "t", TIMEOUT).await.unwrap().first(), Some(&(0..0)));
}

#[tokio::test]
async fn end_offsets_client_returns_an_error_if_the_topic_does_not_exist() {
    let error = Ends::of(&kafka(), "test.nowhere", TIMEOUT).await.err().unwrap();
    assert!(matches!(error, Error::NoTopic(_)));
}

/// Kafka reports a transaction as committed before its commit markers reach all partitions, so the transaction can
/// still look open to a reader. A reader that stopped at the first open transaction would miss the committed records
/// after it. This test also checks that aborted records are not returned.
#[tokio::test]
async fn topic_readers_wait_for_an_open_transaction_to_finish() {
    let topic = topic(&kafka(), None).await;
    let timeouts = (TIMEOUT, TIMEOUT);
    let mut open = Producer::connect_transactional(&kafka(), "test", &topic, timeouts).await.unwrap();
    let send = async |producer: &mut Producer| {
        producer.begin().await.unwrap();
        let record = Record::new(&topic, b"open", b"{}", Headers::default());
        let outcome = producer.send(vec![record], Instant::now() + TIMEOUT).await;
        assert!(outcome.acks.iter().all(Option::is_some), "{:?}", outcome.failure);
    };
    send(&mut open).await;
    write(&topic, 0..30).await;
    let (read, mut count) = tokio::sync::watch::channel(0);
    let reader = tokio::spawn({
        let (kafka, topic) = (kafka(), topic.clone());
        async move { fold(&kafka, &topic, TIMEOUT, (), move |(), _| read.send_modify(|read| *read += 1)).await }
    });
    // While the transaction is open, the reader receives only the records of the other partitions.
    let partition = |key: &str| Partitioner::Murmur2.partition_of(key.as_bytes(), 6);
    let others = (0..30).filter(|key: &u32| partition(&key.to_string()) != partition("open")).count();
    count.wait_for(|read| *read == others).await.unwrap();
    assert!(!reader.is_finished());
    let start = (partition("open"), 0);
    let early = read_from(&kafka(), &topic, start, usize::MAX, Duration::from_secs(1)).await;
    let unfinished = [i32::try_from(start.0).unwrap()];
    assert!(matches!(early, Err(Error::EndNotReached { partitions, .. }) if partitions == unfinished));
    open.commit(TIMEOUT).await.unwrap();
    reader.await.unwrap().unwrap();
    assert_eq!(*count.borrow(), 31);
    send(&mut open).await;
    open.abort(TIMEOUT).await.unwrap();
    assert_eq!(read_all(&kafka(), &topic, TIMEOUT).await.unwrap().len(), 31);
    open.retire().await;
}

#[tokio::test]
async fn topic_reader_returns_nothing_if_all_records_were_aborted() {
    let topic = topic(&kafka(), None).await;
    let aborted = Producer::connect_transactional(&kafka(), "test", &topic, (TIMEOUT, TIMEOUT)).await;
    let mut aborted = aborted.unwrap();
    aborted.begin().await.unwrap();
    let record = Record::new(&topic, b"never", b"{}", Headers::default());
    let outcome = aborted.send(vec![record], Instant::now() + TIMEOUT).await;
    assert!(outcome.failure.is_none());
    aborted.abort(TIMEOUT).await.unwrap();
    aborted.retire().await;
    assert_eq!(read_all(&kafka(), &topic, TIMEOUT).await.unwrap().len(), 0);
}

#[tokio::test]
async fn new_topic_has_an_explicit_segment_ms_of_one_week() {
    use rdkafka::admin::{AdminClient, AdminOptions, ConfigSource, ResourceSpecifier};
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let admin: AdminClient<_> =
        rdkafka::ClientConfig::new().set("bootstrap.servers", kafka.brokers).create().unwrap();
    let found =
        admin.describe_configs(&[ResourceSpecifier::Topic(&topic)], &AdminOptions::new()).await.unwrap();
    let segment = found[0].as_ref().unwrap().get("segment.ms").unwrap();
    assert_eq!((&segment.source, segment.value.as_deref()), (&ConfigSource::DynamicTopic, Some("604800000")));
}
