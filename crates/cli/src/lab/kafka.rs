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

/// Every topic of events, and of events that could not be applied, as it should be in the lab.
pub(crate) fn topic_specs() -> Vec<TopicSpec> {
    specs(PARTITIONS, 1)
}

/// The same, with so many partitions and copies.
fn specs(partitions: usize, replication: i32) -> Vec<TopicSpec> {
    let spec = |name| spec(name, partitions, replication);
    let events = topic::ALL.iter().map(|name| spec((*name).to_owned()));
    let dead = CONSUMERS.iter().map(|(topic, consumer)| topic::dead_letter(topic, consumer));
    events.chain(dead.map(|name| spec(name).of_dead_letters())).collect()
}

/// These, and where exactly-once publishers say what they have sent, one for each of Brew's outboxes.
fn all_specs(partitions: usize, replication: i32) -> Vec<TopicSpec> {
    let progress = |source| {
        let spec = spec(topic::progress(source), topic::PROGRESS_PARTITIONS, replication);
        TopicSpec { compacted: true, ..spec }
    };
    specs(partitions, replication).into_iter().chain(SOURCES.map(progress)).collect()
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
    Ok(make_topics(state.brokers()?, PARTITIONS, None).await?)
}

/// Makes the topics that are not there, and says of each what was found.
pub(crate) async fn make_topics(
    brokers: &str,
    partitions: usize,
    replication: Option<i32>,
) -> Result<Vec<String>, messaging::Error> {
    let replication = match replication {
        Some(given) => given,
        None => admin::broker_count(&options(brokers), TIMEOUT).await?.clamp(1, 3) as i32,
    };
    let specs = all_specs(partitions, replication);
    let found = admin::create(&options(brokers), &specs, TIMEOUT).await?;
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
    let specs = all_specs(PARTITIONS, 1);
    let names: Vec<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
    Ok(admin::delete(&options(brokers), &names, TIMEOUT).await?)
}

pub(crate) fn options(brokers: &str) -> KafkaOptions {
    let login = std::env::vars().filter_map(|(name, value)| {
        Some((name.strip_prefix("BREW__KAFKA__CLIENT__")?.to_lowercase(), value.into()))
    });
    KafkaOptions { client: login.collect(), ..KafkaOptions::new(brokers) }
}
