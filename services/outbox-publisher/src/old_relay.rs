//! Finds the layouts in which the relay that Brew replaces has placed its records, so that every key keeps its
//! partition. `bridge` and `migrate --adopt` store them.
//!
//! Both commands also work without Kafka, so every failure to find a layout is only a warning.

use std::time::Duration;

use futures::{StreamExt, stream};
use messaging::{
    KafkaOptions, Partitioner, admin,
    placement::{self, Placement},
};
use outbox::kafka::{self, Binding, Inherited};
use tokio_postgres::Client;

use crate::settings::Settings;

const TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_TOPICS: usize = 8;

const SETTING: &str = "BREW__KAFKA__CLIENT__PARTITIONER";
const NO_TOPIC: &str = "no topic is known from the table's rows";
const NO_BROKERS: &str = "neither KAFKA_BROKERS nor kafka.brokers selects a cluster";
const MIXED_RECORDS: &str = "its newest records fit neither Java's nor librdkafka's default, so keys will move; \
    let the consumers catch up before Brew publishes";

/// The result of [`find_layouts`].
#[derive(Default)]
pub(crate) struct Layouts {
    pub(crate) inherited: Inherited,
    pub(crate) warnings: Vec<String>,
}

impl Layouts {
    /// Describes each layout after `verb`, such as "stored".
    pub(crate) fn lines(&self, verb: &str) -> Vec<String> {
        let line = |(topic, Binding { partitions, partitioner, .. }): (&String, &Binding<'_>)| {
            format!(
                "{verb} the layout of the topic {topic}: {partitions} partitions, and the partitioner {partitioner}, \
                 which placed its newest records"
            )
        };
        self.inherited.topics.iter().map(line).collect()
    }
}

/// Reads the newest records of those `topics` that the outbox has not bound. The outbox need not exist yet.
pub(crate) async fn find_layouts(
    client: &Client,
    settings: &Settings,
    mut topics: Vec<String>,
) -> Result<Layouts, outbox::Error> {
    let unchecked = |why: &str| Layouts { warnings: vec![unknown_partitioner(why)], ..Layouts::default() };
    topics.retain(|topic| events::topic::is_name(topic));
    if topics.is_empty() {
        return Ok(unchecked(NO_TOPIC));
    }

    let mut own_cluster = None;
    if client.query_typed_one("select to_regclass('outbox_topics') is not null", &[]).await?.try_get(0)? {
        let bound = kafka::topics(client).await?;
        topics.retain(|topic| !bound.contains_key(topic));
        own_cluster = kafka::cluster(client).await?;
    }
    if topics.is_empty() {
        return Ok(Layouts::default());
    }
    if !settings.names_brokers {
        return Ok(unchecked(NO_BROKERS));
    }

    let layouts = match read_layouts(&settings.kafka, topics).await {
        Ok(layouts) => layouts,
        Err(error) => return Ok(unchecked(&telemetry::chain(&error))),
    };
    Ok(match (&own_cluster, &layouts.inherited.cluster) {
        (Some(own), Some(found)) if own != found => unchecked(&format!(
            "the outbox publishes to the cluster {own}, but the brokers belong to {found}"
        )),
        _ => layouts,
    })
}

async fn read_layouts(kafka: &KafkaOptions, topics: Vec<String>) -> Result<Layouts, messaging::Error> {
    let cluster = admin::cluster_id(kafka, TIMEOUT).await?;
    let names = Vec::from_iter(topics.iter().map(String::as_str));
    let descriptions = admin::describe_topics(kafka, &names, TIMEOUT).await?;
    let find = |topic: String| async move { (placement::find(kafka, &topic, TIMEOUT).await, topic) };
    let placements: Vec<_> = stream::iter(topics).map(find).buffered(CONCURRENT_TOPICS).collect().await;

    let mut layouts = Layouts::default();
    layouts.inherited.cluster = cluster;
    for (placement, topic) in placements {
        match (
            partitioner_to_store(&topic, placement, kafka.explicit_partitioner()),
            descriptions.get(&topic),
        ) {
            (Ok(Some(partitioner)), Some(description)) => {
                let binding = Binding {
                    topic_id: description.id,
                    partitions: description.partitions,
                    partitioner: partitioner.name(),
                };
                layouts.inherited.topics.insert(topic, binding);
            }
            (Ok(_), _) => {}
            (Err(warning), _) => layouts.warnings.push(warning),
        }
    }

    let crc32 = Partitioner::Crc32.name();
    let has_crc32 = layouts.inherited.topics.values().any(|binding| binding.partitioner == crc32);
    if has_crc32 && kafka.explicit_partitioner().is_none() {
        layouts.warnings.push(format!(
            "hint: if the old relay has topics that no row of the table uses now, set {SETTING}={crc32} for the \
             publisher"
        ));
    }
    Ok(layouts)
}

/// Returns `None` if the topic has no keys that a partitioner would move. The error is a warning.
fn partitioner_to_store(
    topic: &str,
    placement: Result<Placement, messaging::Error>,
    setting: Option<Partitioner>,
) -> Result<Option<Partitioner>, String> {
    match (placement, setting) {
        (Ok(Placement::By(found)), Some(setting)) if found != setting => Err(format!(
            "warning: the partitioner {found} placed the newest records of the topic {topic}, so \
             kafka.client.partitioner={} would move its keys; set {found} for the publisher",
            setting.name(),
            found = found.name(),
        )),
        (Ok(Placement::By(found)), _) => Ok(Some(found)),
        (Ok(Placement::Unknown) | Err(messaging::Error::NoTopic(_)), _) => Ok(None),
        (Ok(Placement::Neither), _) => Err(unknown_partitioner(&format!("topic `{topic}`: {MIXED_RECORDS}"))),
        (Err(error), _) => {
            Err(unknown_partitioner(&format!("cannot read the topic {topic}: {}", telemetry::chain(&error))))
        }
    }
}

/// The warning for topics whose layout is not stored, so that the publisher's setting applies to them.
pub(crate) fn unknown_partitioner(why: &str) -> String {
    format!(
        "warning: the old relay's partitioner is unknown ({why}); if it is librdkafka's default instead of Java's, set \
         {SETTING}={} before the publisher starts, or keys move to other partitions",
        Partitioner::Crc32.name()
    )
}
