//! The lab's topics.

use std::{collections::BTreeMap, time::Duration};

use events::topic;
use messaging::{
    KafkaOptions,
    admin::{self, Created, TopicSpec},
};

use crate::local::State;

/// As in every service's default settings.
const PARTITIONS: usize = 6;

const WEEK_MS: i64 = 7 * 24 * 3600 * 1000;
const TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a transaction that its publisher has left open.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Consumers that have a dead letter topic, with the topic that they read.
pub(crate) const CONSUMERS: [(&str, &str); 4] = [
    (topic::ORDERS, "inventory-service"),
    (topic::ORDERS, "payment-service"),
    (topic::INVENTORY, "order-service"),
    (topic::PAYMENTS, "order-service"),
];

/// The names of Brew's outboxes.
const SOURCES: [&str; 3] = ["order-service", "inventory-service", "payment-service"];

/// The topics to create.
pub(crate) struct TopicNames<'a> {
    pub(crate) events: &'a [&'a str],
    /// Each pair of a topic and its consumer has a dead letter topic.
    pub(crate) consumers: &'a [(&'a str, &'a str)],
    /// Each has a progress topic for exactly-once delivery.
    pub(crate) outboxes: &'a [&'a str],
}

impl TopicNames<'_> {
    pub(crate) const SHOP: Self = Self { events: &topic::ALL, consumers: &CONSUMERS, outboxes: &SOURCES };

    fn specs(&self, partitions: usize, replication: i32) -> Vec<TopicSpec> {
        let plain = |name| spec(name, partitions, replication);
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
pub(crate) fn topic_specs() -> Vec<TopicSpec> {
    TopicNames { outboxes: &[], ..TopicNames::SHOP }.specs(PARTITIONS, 1)
}

fn spec(name: String, partitions: usize, replication: i32) -> TopicSpec {
    TopicSpec {
        name,
        partitions,
        replication,
        // One copy may be away.
        min_in_sync: (replication - 1).max(1),
        retention_ms: WEEK_MS,
        extra_bytes: 0,
        compacted: false,
    }
}

pub(crate) async fn topic_create(state: &State) -> anyhow::Result<Vec<String>> {
    Ok(make_topics(&options(state.brokers()?), &TopicNames::SHOP, PARTITIONS, None).await?)
}

/// Makes the topics that are not there, and says of each what was found.
pub(crate) async fn make_topics(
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
    let tell = |(spec, found): (&TopicSpec, Created)| {
        let what = match found {
            Created::New => format!("created with replication factor {replication}"),
            Created::Existed => "already exists".to_owned(),
        };
        format!("{:<42} {} partitions, {what}", spec.name, spec.partitions)
    };
    Ok(specs.iter().zip(found).map(tell).collect())
}

/// How many records each partition of `topic` has had.
pub(crate) async fn end_offsets(state: &State, topic: &str) -> anyhow::Result<Vec<i64>> {
    let ranges = admin::offsets(&options(state.brokers()?), topic, TIMEOUT).await?;
    Ok(ranges.into_iter().map(|range| range.end).collect())
}

/// How many records a reader of what is committed meets in `topic`.
pub(crate) async fn committed_records(state: &State, topic: &str) -> anyhow::Result<u64> {
    let count = |all: &mut u64, _| *all += 1;
    Ok(messaging::fold(&options(state.brokers()?), topic, READ_TIMEOUT, 0, count).await?)
}

pub(crate) async fn topics(brokers: &str) -> anyhow::Result<BTreeMap<String, usize>> {
    Ok(admin::topics(&options(brokers), TIMEOUT).await?)
}

pub(crate) async fn delete_topics(brokers: &str) -> anyhow::Result<()> {
    let specs = TopicNames::SHOP.specs(PARTITIONS, 1);
    let names: Vec<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
    Ok(admin::delete(&options(brokers), &names, TIMEOUT).await?)
}

pub(crate) fn options(brokers: &str) -> KafkaOptions {
    let login = std::env::vars().filter_map(|(name, value)| {
        Some((name.strip_prefix("BREW__KAFKA__CLIENT__")?.to_lowercase(), value.into()))
    });
    KafkaOptions { client: login.collect(), ..KafkaOptions::new(brokers) }
}
