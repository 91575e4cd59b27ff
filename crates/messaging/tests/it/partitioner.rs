//! Compares the partition that Brew computes for a key with librdkafka's choice, which each ack reports.

use std::time::Duration;

use messaging::{Headers, Partitioner, Record, producer::Producer};
use tokio::time::Instant;

#[tokio::test]
async fn partition_computed_for_a_key_is_the_one_that_librdkafka_chooses() {
    for (setting, partitioner) in
        [(None, Partitioner::Murmur2), (Some("consistent_random"), Partitioner::Crc32)]
    {
        let mut options = testkit::kafka();
        options.client.extend(setting.map(|name| ("partitioner".to_owned(), name.into())));
        let topic = testkit::topic(&options, None).await;
        let mut producer = Producer::connect(&options, "test", Duration::from_secs(20)).await.unwrap();
        let mut keys: Vec<String> =
            (0..500).map(|n| format!("order-{n}{}", "\u{e9}".repeat(n % 5))).collect();
        keys.push(String::new());
        let records: Vec<Record<'_>> =
            keys.iter().map(|key| Record::new(&topic, key.as_bytes(), b"x", Headers::default())).collect();
        let outcome = producer.send(records, Instant::now() + Duration::from_secs(20)).await;
        assert!(outcome.failure.is_none(), "{:?}", outcome.failure);
        for (key, ack) in keys.iter().zip(&outcome.acks) {
            let ack = ack.expect("an ack");
            assert_eq!(ack.partition, partitioner.partition_of(key.as_bytes(), 6) as i32, "{key}");
        }
    }
}
