//! Creates the event topics, the dead letter topics, and the topics in which exactly-once publishers record their
//! progress.

use std::time::Duration;

use events::topic;
use messaging::{
    KafkaOptions,
    admin::{self, Created, Replication, TopicSpec},
};

use crate::shop::{CONSUMERS, SERVICES};

/// The default number of partitions per topic. It equals the default of `kafka.partitions` in every service.
pub const PARTITIONS: usize = 6;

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

    /// Returns the Kafka settings for each of these topics, on a single broker.
    pub fn specs(&self, partitions: usize) -> Vec<TopicSpec> {
        self.replicated_specs(partitions, Replication::SINGLE)
    }

    fn replicated_specs(&self, partitions: usize, replication: Replication) -> Vec<TopicSpec> {
        let plain = |name| TopicSpec::new(name, partitions, replication);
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
    TopicNames { outboxes: &[], ..TopicNames::SHOP }.specs(PARTITIONS)
}

/// Creates the topics that do not exist yet. Returns one line per topic, which reports whether it was created or
/// already existed. Only a progress topic must have its usual partition count.
pub async fn create(
    kafka: &KafkaOptions,
    names: &TopicNames<'_>,
    partitions: usize,
    factor: Option<i32>,
) -> Result<Vec<String>, messaging::Error> {
    let existing = admin::topics(kafka, TIMEOUT).await?;
    let mut specs = names.specs(partitions);
    if let Some(missing) = specs.iter().find(|spec| !existing.contains_key(&spec.name)) {
        let replication = Replication::choose(kafka, &missing.name, factor).await?;
        specs = names.replicated_specs(partitions, replication);
    }

    let found = admin::create(kafka, &specs, TIMEOUT).await?;
    let describe = |(spec, found): (TopicSpec, Created)| {
        let TopicSpec { name, partitions, replication, compacted: is_progress, .. } = spec;
        match found {
            Created::New => Ok(format!(
                "{name:<42} {partitions} partitions, created with replication factor {replication}"
            )),
            Created::Existed(found) if is_progress && found != partitions => {
                Err(messaging::Error::PartitionCount { topic: name, found, declared: partitions })
            }
            Created::Existed(found) => Ok(format!("{name:<42} {found} partitions, already exists")),
        }
    };
    specs.into_iter().zip(found).map(describe).collect()
}
