//! Creates the topics that a publisher finds missing, as Kafka Connect does.

use std::{collections::BTreeMap, time::Duration};

use rdkafka::{consumer::Consumer as _, error::RDKafkaErrorCode};
use regex::Regex;

use crate::{
    Error, KafkaOptions,
    login::Login,
    native::{Creation, NewTopic},
    options::CREATE_TOPICS,
    plain_client,
    topic_creator::Creator,
};

/// The settings of new topics with matching names.
#[derive(Debug, Clone)]
pub struct TopicGroup {
    /// Matches the group's topics.
    pub include: Regex,
    /// Takes precedence over `include`.
    pub exclude: Regex,
    /// The partition count, or -1 for the broker's default.
    pub partitions: i32,
    /// The replication factor, or -1 for the broker's default.
    pub replication: i32,
    /// Topic configs, such as `cleanup.policy`.
    pub configs: BTreeMap<String, String>,
}

/// Whether `kafka.client.allow_auto_create_topics` is set to false, as opposed to unset.
#[must_use]
pub fn forbids_topic_creation(options: &KafkaOptions) -> bool {
    options.value_of(CREATE_TOPICS).is_some() && !options.creates_topics()
}

/// Creates each topic with the settings of its first matching group. Without groups, the broker's defaults apply.
/// The topics can appear in the metadata after this returns.
pub async fn create_missing_topics(
    options: &KafkaOptions,
    topics: &[&str],
    groups: &[TopicGroup],
    timeout: Duration,
) -> Result<(), Error> {
    if groups.is_empty() && !options.creates_topics() {
        return request_auto_creation(options, topics, timeout).await;
    }

    let new = topics.iter().filter_map(|name| new_topic(name, groups)).collect();
    Creator::new(options, Creation::Apply, timeout).await?.create_exactly(new).await?;
    tracing::info!(?topics, "created missing topics");
    Ok(())
}

fn new_topic(name: &str, groups: &[TopicGroup]) -> Option<NewTopic> {
    if groups.is_empty() {
        return Some(NewTopic {
            name: name.to_owned(),
            partitions: -1,
            replication: -1,
            configs: BTreeMap::new(),
        });
    }

    let group = groups.iter().find(|group| group.include.is_match(name) && !group.exclude.is_match(name))?;
    Some(NewTopic {
        name: name.to_owned(),
        partitions: group.partitions,
        replication: group.replication,
        configs: group.configs.clone(),
    })
}

/// No other client allows auto-creation, so no other metadata request can create a topic with the broker's defaults.
async fn request_auto_creation(
    options: &KafkaOptions,
    topics: &[&str],
    timeout: Duration,
) -> Result<(), Error> {
    Login::loaded(options).await?;
    tracing::info!(?topics, "requesting missing topics, which needs the broker's auto.create.topics.enable");

    let options = options.clone();
    let names: Vec<String> = topics.iter().copied().map(str::to_owned).collect();
    tokio::task::spawn_blocking(move || {
        let (client, _) =
            plain_client::create(&options, options.client("brew-admin").set(CREATE_TOPICS, "true"))?;
        let mut result = Ok(());
        for topic in names {
            let metadata = client
                .fetch_metadata(Some(topic.as_str()), timeout)
                .map_err(Error::kafka("failed to request a topic"))?;
            match metadata.topics().iter().find_map(|found| found.error()).map(RDKafkaErrorCode::from) {
                // The broker also returns these codes while it creates the topic.
                None
                | Some(RDKafkaErrorCode::UnknownTopicOrPartition | RDKafkaErrorCode::LeaderNotAvailable) => {}
                Some(code) => result = Err(Error::Configuration { topic, problem: code.to_string() }),
            }
        }
        result
    })
    .await?
}
