//! Creates and reads Kafka topics that belong to one test, and commits offsets in them.

use std::time::Duration;

use messaging::{
    KafkaOptions, Offsets, Received,
    admin::{self, TopicSpec},
    group::Group,
    reader::read_all,
};
use uuid::Uuid;

use crate::{kafka, until};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates a topic with a unique name and `options.partitions` partitions. If `consumer` is given, also creates that
/// consumer's dead-letter topic.
///
/// # Panics
/// Panics if Kafka returns an error.
pub async fn topic(options: &KafkaOptions, consumer: Option<&str>) -> String {
    let name = format!("test.{}", Uuid::new_v4().simple());
    let mut specs = vec![spec(options, name.clone())];
    if let Some(consumer) = consumer {
        specs.push(spec(options, events::topic::dead_letter(&name, consumer)).of_dead_letters());
    }
    admin::create(options, &specs, TIMEOUT).await.unwrap();
    name
}

/// Creates the topic `name` with `options.partitions` partitions.
///
/// # Panics
/// Panics if Kafka returns an error.
pub async fn make_topic(options: &KafkaOptions, name: &str) {
    admin::create(options, &[spec(options, name.to_owned())], TIMEOUT).await.unwrap();
}

/// Creates the progress topic of the outbox named `source`, in which exactly-once publishers record the rows that they
/// have sent.
///
/// # Panics
/// Panics if Kafka returns an error.
pub async fn progress_topic(options: &KafkaOptions, source: &str) {
    let partitions = events::topic::PROGRESS_PARTITIONS;
    let spec = spec(options, events::topic::progress(source));
    admin::create(options, &[TopicSpec { partitions, compacted: true, ..spec }], TIMEOUT).await.unwrap();
}

/// Creates a topic with two replicas and `min.insync.replicas=2`, for a cluster of two brokers.
///
/// # Panics
/// Panics if Kafka returns an error.
pub async fn topic_on_two(options: &KafkaOptions) -> String {
    let name = format!("test.{}", Uuid::new_v4().simple());
    let spec = TopicSpec { replication: 2, min_in_sync: 2, ..spec(options, name.clone()) };
    admin::create(options, &[spec], TIMEOUT).await.unwrap();
    name
}

fn spec(options: &KafkaOptions, name: String) -> TopicSpec {
    TopicSpec {
        name,
        partitions: options.partitions,
        replication: 1,
        min_in_sync: 1,
        retention_ms: 3_600_000,
        extra_bytes: 0,
        compacted: false,
    }
}

/// Reads every record of a topic.
///
/// # Panics
/// Panics if Kafka does not respond.
pub async fn read(topic: &str) -> Vec<Received> {
    read_all(&kafka(), topic, TIMEOUT).await.unwrap()
}

/// Commits a group's offsets, as soon as Kafka allows it.
///
/// A new broker has no coordinator yet. A consumer that stops while it joins stays a member until its session expires.
///
/// # Panics
/// Panics if Kafka still refuses the commit after a minute.
pub async fn commit(group: &Group, offsets: Offsets, metadata: &str) {
    let commit = async || group.commit(offsets.clone(), metadata.to_owned()).await.ok();
    until("the group has a coordinator and no members", commit).await;
}
