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
    /// -1 stands for the broker's default.
    pub partitions: i32,
    /// -1 stands for the broker's default.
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
    if !groups.is_empty() {
        let new = topics.iter().filter_map(|name| new_topic(name, groups)).collect();
        Creator::new(options, Creation::Apply, timeout).await?.create_exactly(new).await?;
    } else if options.creates_topics() {
        create_with_defaults(options, topics, timeout).await?;
    } else {
        return request_auto_creation(options, topics, timeout).await;
    }

    tracing::info!(?topics, "created missing topics");
    Ok(())
}

fn new_topic(name: &str, groups: &[TopicGroup]) -> Option<NewTopic> {
    let group = groups.iter().find(|group| group.include.is_match(name) && !group.exclude.is_match(name))?;
    Some(NewTopic {
        name: name.to_owned(),
        partitions: group.partitions,
        replication: group.replication,
        configs: group.configs.clone(),
    })
}

/// Creates topics with the broker's default partition count, replication factor and configuration, as Kafka's automatic
/// topic creation does. Ignores topics that already exist.
///
/// # Errors
/// Returns an error if the broker is unreachable or refuses to create one of the topics.
pub async fn create_with_defaults(
    options: &KafkaOptions,
    names: &[&str],
    timeout: Duration,
) -> Result<(), Error> {
    const BROKER_DEFAULT: i32 = -1;
    let topics = names.iter().map(|name| NewTopic {
        name: (*name).to_owned(),
        partitions: BROKER_DEFAULT,
        replication: BROKER_DEFAULT,
        configs: BTreeMap::new(),
    });
    Creator::new(options, Creation::Apply, timeout).await?.create_exactly(topics.collect()).await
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
