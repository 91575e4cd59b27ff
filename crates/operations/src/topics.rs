//! Creates the event topics, the dead letter topics, and the topics in which exactly-once publishers record their
//! progress.

use std::time::Duration;

use events::topic;
use messaging::{
    KafkaOptions,
    admin::{self, Created, TopicSpec},
};

use crate::shop::{CONSUMERS, SERVICES};

/// The default number of partitions per topic. It equals the default of `kafka.partitions` in every service.
pub const PARTITIONS: usize = 6;

const WEEK_MS: i64 = 7 * 24 * 3600 * 1000;
const TIMEOUT: Duration = Duration::from_secs(5);

/// The topics to create.
pub struct TopicNames<'a> {
    /// The topics that carry events.
    pub events: &'a [&'a str],
    /// Pairs of an event topic and a consumer that reads it. A dead letter topic is created for each pair.
    pub consumers: &'a [(&'a str, &'a str)],
    /// The names of the outboxes that need a progress topic for exactly-once delivery.
    pub outboxes: &'a [&'a str],
}

impl TopicNames<'_> {
    /// The coffee shop's topics.
    pub const SHOP: Self = Self { events: &topic::ALL, consumers: &CONSUMERS, outboxes: &SERVICES };

    /// Returns the Kafka settings for each of these topics.
    pub fn specs(&self, partitions: usize, replication: i32) -> Vec<TopicSpec> {
        let plain = |name| TopicSpec {
            name,
            partitions,
            replication,
            // Keep accepting writes while one of a partition's Kafka replicas is down.
            min_in_sync: (replication - 1).max(1),
            retention_ms: WEEK_MS,
            extra_bytes: 0,
            compacted: false,
        };
        let events = self.events.iter().map(|name| plain((*name).to_owned()));
        let dead = self
            .consumers
            .iter()
            .map(|(topic, consumer)| plain(topic::dead_letter(topic, consumer)).of_dead_letters());
        let progress = self.outboxes.iter().map(|outbox| TopicSpec {
            compacted: true,
            partitions: topic::PROGRESS_PARTITIONS,
            ..plain(topic::progress(outbox))
        });
        events.chain(dead).chain(progress).collect()
    }
}

/// The shop's event and dead letter topics.
pub fn topic_specs() -> Vec<TopicSpec> {
    TopicNames { outboxes: &[], ..TopicNames::SHOP }.specs(PARTITIONS, 1)
}

/// Creates the topics that do not exist yet. Returns one line per topic, which reports whether it was created or
/// already existed.
pub async fn create(
    kafka: &KafkaOptions,
    names: &TopicNames<'_>,
    partitions: usize,
    replication: Option<i32>,
) -> Result<Vec<String>, messaging::Error> {
    let replication = match replication {
        Some(given) => given,
        None => admin::broker_count(kafka, TIMEOUT).await?.clamp(1, 3) as i32,
    };
    let specs = names.specs(partitions, replication);
    let found = admin::create(kafka, &specs, TIMEOUT).await?;
    let describe = |(spec, found): (&TopicSpec, Created)| {
        let what = match found {
            Created::New => format!("created with replication factor {replication}"),
            Created::Existed => "already exists".to_owned(),
        };
        format!("{:<42} {} partitions, {what}", spec.name, spec.partitions)
    };
    Ok(specs.iter().zip(found).map(describe).collect())
}
