//! The conformance scenarios for added partitions, recreated topics and other clusters.

use std::time::Duration;

use messaging::{
    EmbeddedBroker, KafkaOptions,
    admin::{self, EMBEDDED_CLUSTER_ID},
    reader::read_all,
};
use runtime::Health;
use testkit::{history, move_outbox, read_by_layout, store_cut, until};

use super::{
    driver::Driver,
    fixture::{Fixture, PENDING},
};

const TIMEOUT: Duration = Duration::from_secs(30);

async fn publish(fixture: &Fixture, rows: u32) {
    fixture.append(rows, 100).await;
    fixture.wait_for_zero("all rows to be published", PENDING).await;
}

/// Asserts that the topic has `events` events where the stored layout puts them, in order per aggregate.
async fn assert_follows_layout(fixture: &Fixture, events: usize) {
    let client = fixture.database.client().await;
    let found = history(&read_by_layout(&client, &fixture.kafka, &fixture.topic).await);
    assert_eq!((found.ids.len(), found.out_of_order()), (events, Vec::new()));
}

/// Keys stay when somebody adds partitions, also after a restart. They move at each cut, and some move back.
pub(crate) async fn keys_move_only_at_a_cut(driver: Driver) {
    let mut fixture = Fixture::new(driver).await;
    fixture.start(1).await;
    publish(&fixture, 200).await;
    admin::add_partitions(&fixture.kafka, &fixture.topic, 9).await.unwrap();
    publish(&fixture, 200).await;
    fixture.stop().await;
    fixture.start(2).await;
    publish(&fixture, 600).await;
    assert_eq!(fixture.check_topic(&fixture.topic).await, Ok(0));

    let mut client = fixture.database.client().await;
    tokio::join!(store_cut(&mut client, &fixture.kafka, &fixture.topic), fixture.append(1000, 100));
    publish(&fixture, 200).await;
    admin::add_partitions(&fixture.kafka, &fixture.topic, 12).await.unwrap();
    tokio::join!(store_cut(&mut client, &fixture.kafka, &fixture.topic), fixture.append(1000, 100));
    publish(&fixture, 200).await;
    fixture.stop().await;

    assert_follows_layout(&fixture, 3400).await;
    assert!(testkit::read(&fixture.topic).await.iter().any(|record| record.partition == 11));
}

/// A running relay binds a recreated topic afresh, whether it has more partitions or fewer.
pub(crate) async fn recreated_topic_is_bound_afresh(driver: Driver) {
    let mut fixture = Fixture::new(driver).await;
    fixture.start(1).await;
    publish(&fixture, 200).await;

    for partitions in [9, 2] {
        admin::delete(&fixture.kafka, &[&fixture.topic], TIMEOUT).await.unwrap();
        let is_gone = async || {
            (!admin::topics(&fixture.kafka, TIMEOUT).await.unwrap().contains_key(&fixture.topic))
                .then_some(())
        };
        until("the topic to be deleted", is_gone).await;
        testkit::make_topic(&KafkaOptions { partitions, ..fixture.kafka.clone() }, &fixture.topic).await;

        publish(&fixture, 200).await;
        assert_eq!(fixture.number("select partitions::bigint from outbox_topics").await, partitions as i64);
        assert_follows_layout(&fixture, 200).await;
    }
    fixture.stop().await;
}

async fn until_reported(health: &Health, part: &str, text: &str) {
    let is_reported = |line: &String| line.starts_with(part) && line.contains(text);
    until(text, async || health.waiting_for().into_iter().find(is_reported)).await;
}

/// A replica with another cluster's brokers sends nothing, is not ready, and lets a correct replica publish.
pub(crate) async fn other_cluster_gets_nothing(driver: Driver) {
    let mut fixture = Fixture::new(driver).await;
    fixture.start(1).await;
    publish(&fixture, 100).await;
    fixture.stop().await;

    let own = admin::cluster_id(&fixture.kafka, TIMEOUT).await.unwrap().unwrap();
    let broker = EmbeddedBroker::start(&[(fixture.topic.clone(), 6)]).unwrap();
    let other = KafkaOptions::new(broker.brokers());
    let health = fixture.start_replica(&other);
    let both = format!("{own}, but the brokers at {} are the cluster {EMBEDDED_CLUSTER_ID}", other.brokers);
    until_reported(&health, "cluster of", &both).await;

    fixture.append(100, 100).await;
    until_reported(&health, "relay of", "brewctl outbox move").await;
    assert_eq!(fixture.number(PENDING).await, 100);

    fixture.start(1).await;
    fixture.wait_for_zero("the correct replica to publish", PENDING).await;
    assert!(health.waiting_for().iter().any(|line| line.contains(&both)));
    fixture.stop().await;
    assert_eq!(read_all(&other, &fixture.topic, TIMEOUT).await.unwrap(), []);
    assert_eq!(fixture.check_topic(&fixture.topic).await, Ok(0));
}

/// A running replica stops when its outbox moves away, and continues when the outbox moves back.
pub(crate) async fn replica_follows_a_move(driver: Driver) {
    let mut fixture = Fixture::new(driver).await;
    let health = fixture.start_replica(&testkit::kafka());
    publish(&fixture, 100).await;

    let mut client = fixture.database.client().await;
    move_outbox(&mut client, "elsewhere").await;
    fixture.append(100, 100).await;
    until_reported(&health, "relay of", "cluster elsewhere").await;
    assert_eq!(fixture.number(PENDING).await, 100);

    move_outbox(&mut client, &admin::cluster_id(&fixture.kafka, TIMEOUT).await.unwrap().unwrap()).await;
    fixture.wait_for_zero("all rows to be published", PENDING).await;
    until("the replica to be ready", async || health.waiting_for().is_empty().then_some(())).await;
    fixture.stop().await;
    assert_eq!(fixture.check_topic(&fixture.topic).await, Ok(0));
}
