//! A producer adds clients when its requests queue, and keeps its guarantees with them.

use std::time::Duration;

use messaging::{
    Headers, KafkaOptions, Partitioner, Record,
    producer::{Producer, ProducerFailure, RefusedReason, SendOutcome},
    reader::read_all,
};
use rdkafka::{
    mocking::MockCluster,
    producer::DefaultProducerContext,
    types::{RDKafkaApiKey, RDKafkaRespErr},
};
use testkit::until;
use tokio::time::Instant;

use crate::false_ack::ERRORS;

const TOPIC: &str = "t";
const TIMEOUT: Duration = Duration::from_secs(20);
/// The time for which a producer skips a refused partition.
const BACKOFF: Duration = Duration::from_secs(10);

struct Cluster {
    mock: MockCluster<'static, DefaultProducerContext>,
    options: KafkaOptions,
    /// One key for each partition.
    keys: Vec<String>,
}

impl Cluster {
    fn start(brokers: i32, partitions: usize) -> Self {
        let mock = MockCluster::new(brokers).unwrap();
        mock.create_topic(TOPIC, partitions as i32, 1).unwrap();
        for partition in 0..partitions as i32 {
            mock.partition_leader(TOPIC, partition, Some(1 + partition % brokers)).unwrap();
        }
        mock.broker_round_trip_time(1, Duration::from_millis(15)).unwrap();

        let key_of = |partition| {
            (0..u32::MAX)
                .map(|n| n.to_string())
                .find(|key| Partitioner::Murmur2.partition_of(key.as_bytes(), partitions) == partition)
        };
        let keys = (0..partitions).filter_map(key_of).collect();
        Self { options: KafkaOptions::new(mock.bootstrap_servers()), mock, keys }
    }

    fn with(mut self, property: &str, value: &str) -> Self {
        self.options.client.insert(property.to_owned(), value.into());
        self
    }

    async fn connect(&self) -> Producer {
        Producer::connect(&self.options, "test", TIMEOUT).await.unwrap()
    }

    /// The extra clients have sent nothing yet, so the broker would accept any sequence number from them.
    async fn connect_pool(&self, clients: usize) -> Producer {
        let mut producer = self.connect().await;
        for _ in 0..3 {
            assert_eq!(send(&mut producer, &self.keys, b"-").await.why(), None);
        }
        await_clients(&producer, clients).await;
        producer
    }

    async fn stored(&self, key: &str) -> Vec<u8> {
        let records = read_all(&self.options, TOPIC, TIMEOUT).await.unwrap();
        records
            .into_iter()
            .filter(|record| record.key == key.as_bytes())
            .flat_map(|record| record.payload)
            .collect()
    }
}

/// Each key gets one record for each byte of `payloads`.
fn batch<'a>(keys: &'a [String], payloads: &'a [u8]) -> Vec<Record<'a>> {
    let record = |key: &'a String, payload| Record::new(TOPIC, key.as_bytes(), payload, Headers::default());
    payloads.chunks(1).flat_map(|payload| keys.iter().map(move |key| record(key, payload))).collect()
}

async fn send(producer: &mut Producer, keys: &[String], payloads: &[u8]) -> SendOutcome {
    producer.send(batch(keys, payloads), Instant::now() + TIMEOUT).await
}

async fn await_clients(producer: &Producer, count: usize) {
    until("the pool's size", async || (producer.client_count().await == count).then_some(())).await;
}

#[tokio::test]
async fn pool_gives_no_false_ack_if_the_first_requests_of_its_clients_fail() {
    for error in ERRORS {
        let cluster = Cluster::start(1, 4).with("batch_num_messages", "1");
        let mut producer = cluster.connect_pool(4).await;

        cluster.mock.request_errors(RDKafkaApiKey::Produce, &[error; 2]);
        let outcome = send(&mut producer, &cluster.keys, b"0123456789").await;
        producer.retire().await;

        assert_eq!(outcome.why(), None);
        for key in &cluster.keys {
            assert_eq!(cluster.stored(key).await, b"---0123456789");
        }
    }
}

#[tokio::test]
async fn first_record_goes_alone_after_its_partition_has_moved_to_another_client() {
    let cluster = Cluster::start(1, 4).with("batch_num_messages", "1");
    let mut producer = cluster.connect_pool(4).await;

    cluster
        .mock
        .request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE]);
    let outcome = send(&mut producer, &cluster.keys[3..], b"0123").await;
    producer.retire().await;

    assert!(matches!(outcome.refused[..], [(0, RefusedReason::Rejected(_))]), "{outcome:?}");
    assert_eq!(cluster.stored(&cluster.keys[3]).await, b"---");
}

#[tokio::test]
async fn producers_share_the_limit_and_return_their_clients_when_idle() {
    let cluster = Cluster::start(1, 8).with("max_extra_clients", "6");
    let first = cluster.connect_pool(6).await;
    let mut second = cluster.connect_pool(3).await;
    await_clients(&first, 3).await;

    first.retire().await;
    await_clients(&second, 6).await;

    advance(Duration::from_secs(60)).await;
    await_clients(&second, 1).await;
    assert_eq!(send(&mut second, &cluster.keys, b"0").await.why(), None);
}

#[tokio::test]
async fn single_client_leaves_requests_pending_that_would_miss_the_deadline() {
    let cluster = Cluster::start(1, 30).with("max_extra_clients", "0");
    let mut producer = cluster.connect().await;
    assert_eq!(send(&mut producer, &cluster.keys[..1], b"-").await.why(), None);
    cluster.mock.broker_round_trip_time(1, Duration::from_millis(250)).unwrap();
    assert_eq!(send(&mut producer, &cluster.keys[..1], b"-").await.why(), None);

    let mut pending = cluster.keys.clone();
    while !pending.is_empty() {
        let outcome = producer.send(batch(&pending, b"0"), Instant::now() + Duration::from_secs(5)).await;
        assert_eq!(outcome.failure, None);
        assert!(outcome.refused.iter().all(|(_, reason)| *reason == RefusedReason::QueueFull), "{outcome:?}");
        pending = outcome.refused.iter().map(|(position, _)| pending[*position].clone()).collect();
    }

    cluster.mock.broker_round_trip_time(1, Duration::ZERO).unwrap();
    assert_eq!(read_all(&cluster.options, TOPIC, TIMEOUT).await.unwrap().len(), 32);
    assert_eq!(producer.client_count().await, 1);
}

#[tokio::test]
async fn one_timeout_skips_all_partitions_of_a_broker_that_is_down() {
    let cluster = Cluster::start(2, 60);
    cluster.mock.broker_down(2).unwrap();
    let mut producer = cluster.connect().await;

    let outcome = send(&mut producer, &cluster.keys, b"01").await;

    assert_eq!(outcome.failure, Some(ProducerFailure::Silent));
    assert!(outcome.acks.iter().step_by(2).all(Option::is_some), "{outcome:?}");
    assert_eq!(outcome.refused.len(), 30);
    assert!(outcome.refused.iter().all(|(_, reason)| matches!(reason, RefusedReason::PartitionAway(_))));
}

/// Lets the broker deny the next request, which is for the first key.
async fn send_denied(cluster: &Cluster, producer: &mut Producer) {
    let denied = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
    cluster.mock.request_errors(RDKafkaApiKey::Produce, &[denied]);
    let outcome = send(producer, &cluster.keys[..1], b"x").await;
    assert!(matches!(outcome.failure, Some(ProducerFailure::Unauthorized(_))), "{outcome:?}");
}

async fn advance(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

#[tokio::test]
async fn pool_closes_after_its_own_failure_but_outlives_a_refused_retry() {
    let cluster = Cluster::start(1, 4);
    let mut producer = cluster.connect_pool(4).await;
    send_denied(&cluster, &mut producer).await;
    let avoided = producer.avoided();
    assert!(producer.recover(TIMEOUT).await.is_none());

    let mut producer = cluster.connect_pool(4).await;
    producer.avoid(avoided);
    advance(BACKOFF).await;
    send_denied(&cluster, &mut producer).await;
    let mut producer = producer.recover(TIMEOUT).await.unwrap();
    assert_eq!(producer.client_count().await, 4);

    advance(BACKOFF).await;
    assert_eq!(send(&mut producer, &cluster.keys, b"01").await.why(), None);
    for key in &cluster.keys {
        assert_eq!(cluster.stored(key).await, b"------01");
    }
}

#[tokio::test]
async fn pool_grows_after_partitions_have_moved_to_one_leader() {
    let cluster = Cluster::start(2, 8);
    let mut producer = cluster.connect_pool(4).await;

    for partition in 0..8 {
        cluster.mock.partition_leader(TOPIC, partition, Some(1)).unwrap();
    }
    for _ in 0..6 {
        assert_eq!(send(&mut producer, &cluster.keys, b"0").await.why(), None);
    }

    await_clients(&producer, 8).await;
}

#[tokio::test]
async fn pool_reaches_its_size_after_one_failed_probe() {
    let cluster = Cluster::start(1, 4);
    let denied = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
    cluster.mock.request_errors(RDKafkaApiKey::ListOffsets, &[denied]);

    // After a refusal, the pool would not grow for a minute.
    tokio::time::timeout(TIMEOUT, cluster.connect_pool(4)).await.unwrap();
}

/// The mock cluster cannot add partitions. A linger makes the real broker's requests slow enough for a pool.
#[tokio::test]
async fn every_client_of_a_pool_learns_of_added_partitions() {
    let mut options = testkit::kafka();
    options.client.insert("linger_ms".to_owned(), "20".into());
    let topic = testkit::topic(&options, None).await;
    let mut producer = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
    let send_to_all = async |producer: &mut Producer, partitions| {
        let record =
            |number| Record { partition: Some(number), ..Record::new(&topic, b"", b"-", Headers::default()) };
        let outcome = producer.send((0..partitions).map(record).collect(), Instant::now() + TIMEOUT).await;
        assert_eq!(outcome.why(), None);
        assert!(outcome.acks.iter().flatten().map(|ack| ack.partition as usize).eq(0..partitions));
    };
    until("a pool", async || {
        let has_pool = producer.client_count().await > 1;
        send_to_all(&mut producer, 6).await;
        has_pool.then_some(())
    })
    .await;

    messaging::admin::add_partitions(&options, &topic, 12).await.unwrap();
    producer.describe_topics(&[&topic], TIMEOUT).await.unwrap();
    send_to_all(&mut producer, 12).await;
    producer.retire().await;
}
