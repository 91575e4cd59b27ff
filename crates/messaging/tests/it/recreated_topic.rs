//! A topic is deleted and created again while a member reads it.

use std::time::Duration;

use messaging::{Headers, KafkaOptions, Offsets, Record, admin, consumer::ManualMember};
use testkit::until;
use tokio::time::timeout;

use crate::{consumer::options, silent_connections::await_partitions};

const TIMEOUT: Duration = Duration::from_secs(30);

async fn send(kafka: &KafkaOptions, topic: &str, count: usize) {
    testkit::send(kafka, vec![Record::new(topic, b"k", b"a", Headers::default()); count]).await;
}

async fn next_offset(member: &ManualMember) -> i64 {
    loop {
        if let Some(record) = member.receive().await.unwrap() {
            return record.offset;
        }
    }
}

#[tokio::test]
async fn member_returns_no_record_of_a_recreated_topic() {
    let kafka = KafkaOptions { partitions: 1, ..testkit::kafka() };
    let topic = testkit::topic(&kafka, None).await;
    send(&kafka, &topic, 1).await;

    // A paused member that refreshes no metadata misses the deletion, as any member can miss a quick one.
    let mut unaware = kafka.clone();
    unaware.client.insert("topic_metadata_refresh_interval_ms".to_owned(), "600000".into());
    let member = ManualMember::new(&unaware, &options(&topic)).unwrap();
    timeout(TIMEOUT, await_partitions(&member)).await.unwrap();
    let partition = member.take_assigned().remove(0);
    member.seek(&partition, 0).unwrap();
    member.set_paused(&partition, false).unwrap();
    assert_eq!(timeout(TIMEOUT, next_offset(&member)).await.unwrap(), 0);
    member.set_paused(&partition, true).unwrap();

    admin::delete(&kafka, &[&topic], TIMEOUT).await.unwrap();
    let is_deleted = async || !admin::topics(&kafka, TIMEOUT).await.unwrap().contains_key(&topic);
    until("the deletion", async || is_deleted().await.then_some(())).await;
    testkit::make_topic(&kafka, &topic).await;
    send(&kafka, &topic, 3).await;

    member.set_paused(&partition, false).unwrap();
    tokio::select! {
        biased;
        offset = next_offset(&member) => panic!("the member has returned the offset {offset} of the new topic"),
        outdated = timeout(TIMEOUT, member.until_outdated()) => outdated.unwrap(),
    }

    // librdkafka fetches the offsets 1 and 2 of the new topic meanwhile.
    assert!(timeout(Duration::from_secs(2), next_offset(&member)).await.is_err());
    assert_eq!(member.positions(), Offsets::default());
}
