//! What watches a topic sees all of it, and no more.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use messaging::{
    Ends, Error, Headers, Producer, Record, admin, fold, follow, partition_of, read_all, read_from,
};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use testkit::{kafka, topic, until};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::false_ack::cluster;

const TIMEOUT: Duration = Duration::from_secs(20);

async fn write(topic: &str, numbers: std::ops::Range<u32>) {
    let keys: Vec<String> = numbers.map(|number| number.to_string()).collect();
    let records: Vec<Record<'_>> = keys
        .iter()
        .map(|key| Record { topic, key: key.as_bytes(), payload: b"{}", headers: Headers::default() })
        .collect();
    testkit::send(&kafka(), records).await;
}

#[tokio::test]
async fn a_follower_hears_what_comes_later_and_the_ends_count_all() {
    let topic = topic(&kafka(), None).await;
    let ends = Ends::of(&kafka(), &topic, TIMEOUT).await.unwrap();
    assert_eq!(ends.sum().await.unwrap(), 0);
    write(&topic, 0..10).await;
    assert_eq!(ends.sum().await.unwrap(), 10);

    let heard = Arc::new(Mutex::new(Vec::new()));
    let ears = Arc::clone(&heard);
    let shutdown = CancellationToken::new();
    let hear = move |record: messaging::Received| ears.lock().unwrap().push(record.key);
    let follower = follow(&kafka(), &topic, TIMEOUT, hear, shutdown.clone()).await.unwrap();
    write(&topic, 10..30).await;
    until("the follower", async || (heard.lock().unwrap().len() == 20).then_some(())).await;
    shutdown.cancel();
    follower.await.unwrap().unwrap();
    let mut keys = heard.lock().unwrap().clone();
    keys.sort();
    assert_eq!(keys, (10..30).map(|number| number.to_string().into_bytes()).collect::<Vec<_>>());

    assert_eq!(ends.sum().await.unwrap(), 30);
    let count = |count: &mut usize, _| *count += 1;
    assert_eq!(fold(&kafka(), &topic, TIMEOUT, 0, count).await.unwrap(), 30);
}

#[tokio::test]
async fn a_partition_is_read_in_pieces() {
    let topic = topic(&kafka(), None).await;
    write(&topic, 0..100).await;
    let all = read_all(&kafka(), &topic, TIMEOUT).await.unwrap();
    let there: Vec<i64> =
        all.iter().filter(|record| record.partition == 3).map(|record| record.offset).collect();
    let (mut read, mut more) = (Vec::new(), true);
    while more {
        let from = read.last().map_or(0, |last| last + 1);
        // Each has two bytes.
        let piece = read_from(&kafka(), &topic, (3, from), 9, TIMEOUT).await.unwrap();
        assert_eq!(piece.records.len(), if piece.more { 5 } else { there.len() % 5 });
        (more, read) =
            (piece.more, [read, piece.records.iter().map(|record| record.offset).collect()].concat());
    }
    assert!(there.len() > 5 && read == there, "{there:?} {read:?}");
}

/// Connections end for many reasons. Whoever reads is told, and goes on when the broker is back.
#[tokio::test]
async fn a_broker_that_goes_away_and_comes_back_ends_no_reader() {
    let (cluster, kafka) = cluster("t");
    let write = async || {
        let mut producer = Producer::connect(&kafka, "test", TIMEOUT).await.unwrap();
        let record = Record { topic: "t", key: b"k", payload: b"{}", headers: Headers::default() };
        let outcome = producer.send(vec![record], Instant::now() + TIMEOUT).await;
        assert_eq!(outcome.failure, None);
    };
    write().await;
    let (heard, hear) = tokio::sync::mpsc::unbounded_channel();
    let (mut hear, shutdown) = (hear, CancellationToken::new());
    let take = move |record: messaging::Received| heard.send(record.offset).unwrap();
    let follower = follow(&kafka, "t", TIMEOUT, take, shutdown.clone()).await.unwrap();
    write().await;
    assert_eq!(hear.recv().await, Some(1));

    cluster.broker_down(1).unwrap();
    let reader = tokio::spawn({
        let kafka = kafka.clone();
        async move { read_all(&kafka, "t", TIMEOUT).await }
    });
    let away = Producer::connect(&kafka, "test", Duration::from_millis(500)).await;
    assert!(matches!(away, Err(Error::BrokerAway(_))));
    cluster.broker_up(1).unwrap();
    write().await;
    assert_eq!(hear.recv().await, Some(2));
    assert!(reader.await.unwrap().unwrap().len() >= 2);
    shutdown.cancel();
    follower.await.unwrap().unwrap();
}

/// Right after a topic was made, and while leaders change.
#[tokio::test]
async fn a_partition_without_a_leader_is_asked_again_for_its_end() {
    let (cluster, kafka) = cluster("t");
    let ends = Ends::of(&kafka, "t", TIMEOUT).await.unwrap();
    let refuse = || {
        let why = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION;
        cluster.request_errors(RDKafkaApiKey::ListOffsets, &[why; 5]);
    };
    refuse();
    assert_eq!(ends.sum().await.unwrap(), 0);
    refuse();
    assert_eq!(admin::offsets(&kafka, "t", TIMEOUT).await.unwrap().first(), Some(&(0..0)));
}

#[tokio::test]
async fn a_topic_that_is_not_there_has_no_ends() {
    let error = Ends::of(&kafka(), "test.nowhere", TIMEOUT).await.err().unwrap();
    assert!(matches!(error, Error::NoTopic(_)));
}

/// A commit is true before its markers are in all partitions: who stops where the first open transaction begins would
/// miss what is committed behind it.
#[tokio::test]
async fn what_is_not_decided_is_waited_for() {
    let topic = topic(&kafka(), None).await;
    let times = (TIMEOUT, TIMEOUT);
    let mut open = Producer::connect_transactional(&kafka(), "test", &topic, times).await.unwrap();
    let send = async |producer: &mut Producer| {
        producer.begin().await.unwrap();
        let record = Record { topic: &topic, key: b"open", payload: b"{}", headers: Headers::default() };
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
    // Of its partition nothing is read.
    let place = |key: &str| partition_of(key.as_bytes(), 6);
    let others = (0..30).filter(|key: &u32| place(&key.to_string()) != place("open")).count();
    count.wait_for(|read| *read == others).await.unwrap();
    assert!(!reader.is_finished());
    let own = (place("open"), 0);
    let early = read_from(&kafka(), &topic, own, usize::MAX, Duration::from_secs(1)).await;
    let waits = [i32::try_from(own.0).unwrap()];
    assert!(matches!(early, Err(Error::EndNotReached { partitions, .. }) if partitions == waits));
    open.commit(TIMEOUT).await.unwrap();
    reader.await.unwrap().unwrap();
    assert_eq!(*count.borrow(), 31);
    send(&mut open).await;
    open.abort(TIMEOUT).await.unwrap();
    assert_eq!(read_all(&kafka(), &topic, TIMEOUT).await.unwrap().len(), 31);
    open.retire().await;
}

#[tokio::test]
async fn a_partition_without_anything_committed_is_read_to_its_end() {
    let topic = topic(&kafka(), None).await;
    let aborted = Producer::connect_transactional(&kafka(), "test", &topic, (TIMEOUT, TIMEOUT)).await;
    let mut aborted = aborted.unwrap();
    aborted.begin().await.unwrap();
    let record = Record { topic: &topic, key: b"never", payload: b"{}", headers: Headers::default() };
    let outcome = aborted.send(vec![record], Instant::now() + TIMEOUT).await;
    assert!(outcome.failure.is_none());
    aborted.abort(TIMEOUT).await.unwrap();
    aborted.retire().await;
    assert_eq!(read_all(&kafka(), &topic, TIMEOUT).await.unwrap().len(), 0);
}

#[tokio::test]
async fn a_new_topic_does_not_inherit_segment_ms_from_the_broker() {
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
