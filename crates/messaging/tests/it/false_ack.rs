//! Tests for false acks, in which librdkafka reports success for records that the broker never stored (see
//! `docs/design/producer.md`). The mock cluster reproduces false acks with a plain idempotent producer, and never with
//! Brew's producer.

use std::time::Duration;

use messaging::{
    Headers, KafkaOptions, Record,
    producer::{Producer, ProducerFailure},
    reader::read_all,
};
use rdkafka::{
    ClientConfig,
    mocking::MockCluster,
    producer::{DefaultProducerContext, FutureProducer, FutureRecord},
    types::{RDKafkaApiKey, RDKafkaRespErr},
};
use tokio::time::Instant;

const TOPIC: &str = "hole";
const RECORDS: usize = 10;

/// Starts a mock cluster for injecting faults, with one topic of one partition.
pub(crate) fn mock_cluster(topic: &str) -> (MockCluster<'static, DefaultProducerContext>, KafkaOptions) {
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic(topic, 1, 1).unwrap();
    let options = KafkaOptions { partitions: 1, ..KafkaOptions::new(cluster.bootstrap_servers()) };
    (cluster, options)
}

fn refuse_once(cluster: &MockCluster<'static, DefaultProducerContext>, error: RDKafkaRespErr) {
    cluster.request_errors(RDKafkaApiKey::Produce, &[error]);
}

async fn stored_payloads(options: &KafkaOptions) -> Vec<String> {
    let records = read_all(options, TOPIC, Duration::from_secs(20)).await.unwrap();
    records.into_iter().map(|record| String::from_utf8(record.payload).unwrap()).collect()
}

pub(crate) const ERRORS: [RDKafkaRespErr; 2] = [
    RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS,
    RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION,
];

/// When the broker returns this error, librdkafka reports the record as delivered, but gives no offset.
const DUPLICATE_SEQUENCE: RDKafkaRespErr = RDKafkaRespErr::RD_KAFKA_RESP_ERR_DUPLICATE_SEQUENCE_NUMBER;

fn records(payloads: &[String]) -> Vec<Record<'_>> {
    let record = |payload| Record::new(TOPIC, b"k", payload, Headers::default());
    payloads.iter().map(|payload| record(payload.as_bytes())).collect()
}

/// The control case for the tests below. It shows that a producer loses records if it lacks Brew's two safeguards. One
/// safeguard is Brew's producer settings. The other is to wait for the ack of each partition's first record before
/// sending more.
#[tokio::test]
async fn plain_idempotent_producer_acks_lost_records() {
    let mut lost = 0;
    for error in ERRORS {
        let (cluster, options) = mock_cluster(TOPIC);
        let producer: FutureProducer = ClientConfig::new()
            .set("bootstrap.servers", &options.brokers)
            .set("enable.idempotence", "true")
            .set("max.in.flight.requests.per.connection", "5")
            .set("batch.num.messages", "1")
            .set("linger.ms", "0")
            .create()
            .unwrap();
        refuse_once(&cluster, error);
        let payloads: Vec<String> = (0..RECORDS).map(|n| n.to_string()).collect();
        let sends = payloads.iter().map(|payload| {
            producer.send(FutureRecord::to(TOPIC).key("k").payload(payload), Duration::from_secs(20))
        });
        let acked = futures::future::join_all(sends).await.into_iter().filter(Result::is_ok).count();
        lost += acked.saturating_sub(stored_payloads(&options).await.len());
    }
    assert!(lost > 0, "the mock cluster no longer reproduces false acks, so these tests prove nothing");
}

#[tokio::test]
async fn producer_delivers_all_records_in_order_even_if_its_first_produce_request_fails() {
    for round in 0..20 {
        let (cluster, options) = mock_cluster(TOPIC);
        let mut producer = Producer::connect(&options, "test", Duration::from_secs(20)).await.unwrap();
        refuse_once(&cluster, ERRORS[round % ERRORS.len()]);
        let payloads: Vec<String> = (0..RECORDS).map(|n| n.to_string()).collect();
        let outcome = producer.send(records(&payloads), Instant::now() + Duration::from_secs(20)).await;
        producer.retire().await;
        let stored = stored_payloads(&options).await;
        for (payload, ack) in payloads.iter().zip(&outcome.acks) {
            assert!(ack.is_none() || stored.contains(payload), "{payload} was acknowledged but not stored");
        }
        assert!(outcome.failure.is_none(), "{:?}", outcome.failure);
        assert_eq!(stored, payloads);
    }
}

/// A broker can report a duplicate sequence number for a request that it never stored. That happens after a leader
/// change that lost the last writes, or because of a broker bug.
#[tokio::test]
async fn delivery_report_is_not_an_ack_if_it_has_no_offset() {
    let (cluster, options) = mock_cluster(TOPIC);
    let mut producer = Producer::connect(&options, "test", Duration::from_secs(20)).await.unwrap();
    refuse_once(&cluster, DUPLICATE_SEQUENCE);
    let payloads = ["0".to_owned()];
    let deadline = || Instant::now() + Duration::from_secs(20);
    let outcome = producer.send(records(&payloads), deadline()).await;
    producer.retire().await;
    assert_eq!(
        stored_payloads(&options).await.len(),
        0,
        "the mock cluster stored the record, so this test proves nothing"
    );
    assert_eq!(outcome.acks, [None]);
    assert!(matches!(outcome.failure, Some(ProducerFailure::Transient(_))), "{:?}", outcome.failure);

    let mut producer = Producer::connect(&options, "test", Duration::from_secs(20)).await.unwrap();
    let outcome = producer.send(records(&payloads), deadline()).await;
    producer.retire().await;
    assert!(outcome.failure.is_none(), "{:?}", outcome.failure);
    assert_eq!(stored_payloads(&options).await, payloads);
}
