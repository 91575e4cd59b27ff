//! Identifies a cluster and its topics.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rdkafka::{
    ClientContext,
    client::Client,
    consumer::Consumer as _,
    error::{
        KafkaError, KafkaResult,
        RDKafkaErrorCode::{
            InvalidTopic, LeaderNotAvailable, TopicAuthorizationFailed, UnknownTopicOrPartition,
        },
    },
};

use crate::{
    Error, KafkaOptions,
    admin::with_metadata,
    native::{self, TopicDescription},
};

/// The id of every embedded broker. Its own id changes with each start, which would look like another cluster.
pub const EMBEDDED_CLUSTER_ID: &str = "brew-embedded";

/// Returns the cluster's id, or `None` if the broker reports none.
///
/// # Errors
/// As [`topics`](crate::admin::topics).
pub async fn cluster_id(options: &KafkaOptions, timeout: Duration) -> Result<Option<String>, Error> {
    with_metadata(options, None, timeout, |client, _| Ok(known_id(client.client()))).await
}

/// Returns each topic's current id and partition count. Omits the topics that are missing or denied.
pub async fn describe_topics(
    options: &KafkaOptions,
    topics: &[&str],
    timeout: Duration,
) -> Result<BTreeMap<String, TopicDescription>, Error> {
    let names = topics.iter().copied().map(str::to_owned).collect();
    with_metadata(options, None, timeout, move |client, _| describe_at(client.client(), None, names, timeout))
        .await
}

/// The cluster id that `client` has last received. This does not block.
pub(crate) fn known_id(client: &Client<impl ClientContext>) -> Option<String> {
    let id = native::cached_cluster_id(client)?;
    Some(if id.starts_with("mockCluster") { EMBEDDED_CLUSTER_ID.to_owned() } else { id })
}

/// Fails if the brokers in `options` have reported the id `found`, and it differs from an outbox's `stored` one.
pub fn compare_clusters(options: &KafkaOptions, stored: &str, found: Option<&str>) -> Result<(), Error> {
    let Some(found) = found.filter(|found| *found != stored) else { return Ok(()) };
    Err(Error::ForeignCluster {
        stored: stored.to_owned(),
        found: found.to_owned(),
        brokers: options.brokers.clone(),
    })
}

/// Like [`describe_topics`], but blocks. Queries `broker`, or else any.
pub(crate) fn describe_at(
    client: &Client<impl ClientContext>,
    broker: Option<i32>,
    mut topics: BTreeSet<String>,
    timeout: Duration,
) -> Result<BTreeMap<String, TopicDescription>, Error> {
    const FAILED: &str = "failed to describe topics";
    // librdkafka would refuse the whole request because of one empty name.
    topics.retain(|topic| events::topic::is_name(topic));

    let broker = match (broker, topics.first()) {
        (None, Some(topic)) => responsive_broker(client, topic, timeout).map_err(Error::kafka(FAILED))?,
        _ => broker,
    };

    let mut described = BTreeMap::new();
    for (topic, result) in
        native::describe_topics(client, broker, &topics, timeout).map_err(Error::kafka(FAILED))?
    {
        match result {
            Ok(found) if found.partitions > 0 => drop(described.insert(topic, found)),
            Ok(_)
            | Err(KafkaError::AdminOp(
                UnknownTopicOrPartition | TopicAuthorizationFailed | InvalidTopic | LeaderNotAvailable,
            )) => {}
            Err(source) => return Err(Error::Kafka { context: FAILED, source }),
        }
    }
    Ok(described)
}

/// By default, librdkafka sends an admin request to the broker that the metadata calls the controller. That broker may
/// be silent, and the embedded broker names one that does not exist.
fn responsive_broker(
    client: &Client<impl ClientContext>,
    topic: &str,
    timeout: Duration,
) -> KafkaResult<Option<i32>> {
    let metadata = client.fetch_metadata(Some(topic), timeout)?;
    Ok(match metadata.brokers() {
        [only] => Some(only.id()),
        // A bootstrap connection has no id.
        _ => Some(metadata.orig_broker_id()).filter(|id| *id >= 0),
    })
}
