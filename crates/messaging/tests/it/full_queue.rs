//! The producer's behaviour when librdkafka's queue is full (librdkafka issues 998 and 4772).

use std::{collections::BTreeMap, time::Duration};

use messaging::{
    EmbeddedBroker, Headers, KafkaOptions, Record,
    producer::{Producer, RefusedReason},
};
use tokio::time::Instant;

const KEYS: usize = 5;

/// Overfills the queue while the broker responds slowly. A record that does not fit is refused, and later records with
/// its key are not sent, so that they cannot overtake it. The producer stays usable.
#[tokio::test]
async fn producer_keeps_each_key_in_order_when_its_queue_is_full() {
    let broker = EmbeddedBroker::start(&[("t".to_owned(), 6)]).unwrap();
    broker.delay(Duration::from_millis(200)).unwrap();
    let mut options = KafkaOptions::new(broker.brokers());
    // The producer's first window must hold more records than the queue.
    options.client.insert("queue_buffering_max_messages".to_owned(), "10000".into());
    let mut producer = Producer::connect(&options, "test", Duration::from_secs(20)).await.unwrap();
    let keys: Vec<String> = (0..KEYS).map(|n| n.to_string()).collect();
    let record = |n: usize| Record::new("t", keys[n % KEYS].as_bytes(), b"x", Headers::default());
    let batch: Vec<Record<'_>> = (0..150_000).map(record).collect();
    let outcome = producer.send(batch, Instant::now() + Duration::from_secs(60)).await;
    assert_eq!(outcome.failure, None);
    assert!(!outcome.refused.is_empty(), "the queue never filled up");
    let refused: BTreeMap<usize, usize> = outcome
        .refused
        .iter()
        .map(|(position, reason)| {
            assert_eq!(*reason, RefusedReason::QueueFull);
            (position % KEYS, *position)
        })
        .collect();
    assert_eq!(refused.len(), outcome.refused.len(), "a key was refused more than once");
    for (position, ack) in outcome.acks.iter().enumerate() {
        let sent = refused.get(&(position % KEYS)).is_none_or(|first| position < *first);
        assert_eq!(ack.is_some(), sent, "record {position}");
    }
    let next_batch: Vec<Record<'_>> = (0..100).map(record).collect();
    let outcome = producer.send(next_batch, Instant::now() + Duration::from_secs(60)).await;
    assert!(outcome.refused.is_empty() && outcome.acks.iter().all(Option::is_some), "{outcome:?}");
    producer.retire().await;
}
