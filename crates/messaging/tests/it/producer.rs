//! Tests what the producer reports for a batch when a record is invalid or the broker fails.

use std::time::Duration;

use messaging::{
    EmbeddedBroker, Headers, KafkaOptions, Record,
    producer::{Producer, ProducerFailure, RefusedReason},
};
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(20);

fn record<'a>(topic: &'a str, key: &'a str, payload: &'a [u8]) -> Record<'a> {
    Record::new(topic, key.as_bytes(), payload, Headers::default())
}

async fn stored_first_bytes(topic: &str, key: &str) -> Vec<String> {
    let records = testkit::read(topic).await;
    records
        .into_iter()
        .filter(|record| record.key == key.as_bytes())
        .map(|record| String::from_utf8_lossy(&record.payload[..1]).into_owned())
        .collect()
}

#[tokio::test]
async fn refused_record_blocks_only_later_records_with_the_same_key() {
    let options = testkit::kafka();
    let topic = testkit::topic(&options, None).await;
    let mut producer = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
    let large = vec![b'L'; 2_000_000];
    let batch = vec![
        record(&topic, "a", b"1"),
        record(&topic, "a", &large),
        record(&topic, "a", b"3"),
        record("no.such.topic", "b", b"1"),
        record("no such topic", "d", b"1"),
        record(&topic, "c", b"1"),
    ];
    let outcome = producer.send(batch, Instant::now() + TIMEOUT).await;
    assert!(outcome.failure.is_none());
    let acked: Vec<bool> = outcome.acks.iter().map(Option::is_some).collect();
    assert_eq!(acked, [true, false, false, false, false, true]);
    assert!(matches!(outcome.refused[0], (1, RefusedReason::TooLarge { .. })));
    assert_eq!(outcome.refused[1], (3, RefusedReason::UnknownTopic));
    assert_eq!(outcome.refused[2], (4, RefusedReason::TopicName));
    assert_eq!(stored_first_bytes(&topic, "a").await, ["1"]);
}

/// The broker rejects a request in the middle of a batch. Every acknowledged record must be stored, and no later record
/// of the partition may overtake the failed one.
#[tokio::test]
async fn record_rejected_by_the_broker_blocks_later_records_with_the_same_key() {
    let options = testkit::kafka();
    let small = KafkaOptions { max_message_bytes: 5_000, partitions: 1, ..options.clone() };
    let topic = testkit::topic(&small, None).await;
    // Use pseudo-random bytes, because compression would shrink a repetitive payload below the topic's size limit.
    let mut noise = 1_u32;
    let large: Vec<u8> = std::iter::once(b'X')
        .chain(std::iter::repeat_with(|| {
            noise = noise.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (noise >> 24) as u8
        }))
        .take(20_000)
        .collect();
    for position in [0, 1, 7, 19] {
        let key = format!("key-{position}");
        let payloads: Vec<Vec<u8>> = (0..20_u8)
            .map(|n| if usize::from(n) == position { large.clone() } else { vec![b'a' + n; 400] })
            .collect();
        let batch: Vec<Record<'_>> = payloads.iter().map(|payload| record(&topic, &key, payload)).collect();
        let mut producer = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
        let outcome = producer.send(batch, Instant::now() + TIMEOUT).await;
        producer.retire().await;
        assert!(outcome.failure.is_some(), "the broker accepted a record over its limit");
        let stored = stored_first_bytes(&topic, &key).await;
        let expected: Vec<String> = (0..20_u8).map(|n| char::from(b'a' + n).to_string()).collect();
        assert!(
            stored.len() <= position && stored == expected[..stored.len()],
            "position {position}: {stored:?}"
        );
        let acked = outcome.acks.iter().take_while(|ack| ack.is_some()).count();
        assert_eq!(
            outcome.acks.iter().flatten().count(),
            acked,
            "a record after the failed one was acknowledged"
        );
        assert!(acked <= stored.len());

        // Sending each record in its own request identifies the bad one.
        let batch = payloads.iter().map(|payload| record(&topic, &key, payload)).collect();
        let mut producer = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
        producer.send_one_by_one(true);
        let outcome = producer.send(batch, Instant::now() + TIMEOUT).await;
        producer.retire().await;
        let acked = outcome.acks.iter().take_while(|ack| ack.is_some()).count();
        assert_eq!(acked, position);
        let [(refused, RefusedReason::Rejected(_))] = outcome.refused.as_slice() else {
            panic!("{:?}", outcome.refused)
        };
        assert_eq!(*refused, position);
    }
}

#[tokio::test]
async fn producer_keeps_each_key_in_order_across_batches_of_different_sizes() {
    let options = testkit::kafka();
    let topic = testkit::topic(&options, None).await;
    let mut producer = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
    let keys: Vec<String> = (0..20).map(|key| format!("key-{key}")).collect();
    let mut numbers = 0..;
    for size in [1, 40, 400, 3, 1000, 100, 101, 60] {
        let payloads: Vec<String> = numbers.by_ref().take(size).map(|n: usize| n.to_string()).collect();
        let key_of = |payload: &str| &keys[payload.parse::<usize>().unwrap() % keys.len()];
        let batch: Vec<Record<'_>> =
            payloads.iter().map(|payload| record(&topic, key_of(payload), payload.as_bytes())).collect();
        let outcome = producer.send(batch, Instant::now() + TIMEOUT).await;
        assert!(outcome.failure.is_none() && outcome.acks.iter().all(Option::is_some), "{outcome:?}");
    }
    producer.retire().await;
    let (sent, stored) = (numbers.start, testkit::read(&topic).await);
    for (number, key) in keys.iter().enumerate() {
        let written = stored.iter().filter(|record| record.key == key.as_bytes());
        let written: Vec<usize> =
            written.map(|record| String::from_utf8_lossy(&record.payload).parse().unwrap()).collect();
        let expected: Vec<usize> = (number..sent).step_by(keys.len()).collect();
        assert_eq!(written, expected, "{key}");
    }
}

#[tokio::test]
async fn producer_fails_to_connect_if_the_broker_is_unreachable() {
    let options = KafkaOptions { brokers: "127.0.0.1:1".to_owned(), ..testkit::kafka() };
    let failed = Producer::connect(&options, "test", Duration::from_millis(300)).await;
    assert!(matches!(failed, Err(messaging::Error::BrokerAway(_))));
}

/// The record is not listed as refused, because the failure concerns the whole producer.
#[tokio::test]
async fn producer_reports_a_failure_when_the_send_deadline_passes() {
    let broker = EmbeddedBroker::start(&[("t".to_owned(), 6)]).unwrap();
    let options = KafkaOptions::new(broker.brokers());
    let mut producer = Producer::connect(&options, "test", TIMEOUT).await.unwrap();
    broker.delay(Duration::from_secs(5)).unwrap();
    let deadline = Instant::now() + Duration::from_millis(50);
    let outcome = producer.send(vec![record("t", "a", b"1")], deadline).await;
    assert_eq!(outcome.failure, Some(ProducerFailure::Deadline));
    assert!(outcome.refused.is_empty());
}
