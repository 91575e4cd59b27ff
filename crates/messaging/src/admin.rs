//! Creates, inspects and deletes topics.

use std::{
    collections::BTreeMap,
    ops::Range,
    time::{Duration, Instant},
};

use rdkafka::{
    admin::AdminOptions,
    consumer::Consumer as _,
    error::{KafkaError, RDKafkaErrorCode},
    metadata::Metadata,
};

use crate::{
    Error, KafkaOptions,
    login::Login,
    native::Creation,
    plain_client::{self, Plain, admin_client},
    topic_creator::Creator,
};
pub use crate::{
    cluster::{EMBEDDED_CLUSTER_ID, cluster_id, compare_clusters, describe_topics},
    internal_topics::InternalTopic,
    missing_topics::{TopicGroup, create_missing_topics, forbids_topic_creation},
    native::TopicDescription,
    partition_count::{add_partitions, validate_partitions},
    replication::{Replication, ReplicationRisk},
    retention::{
        RetentionFuture, TopicSettings, is_compacted, retention_fetcher, retentions, topic_settings,
    },
    rights::{Rights, rights},
    topic_creator::{TopicSpec, validate_creation},
};

/// The wait before a request to a leaderless partition is retried.
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(50);
const SPEC_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of [`create`] for one topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Created {
    /// The topic was created.
    New,
    /// The topic already existed with this partition count, which can differ from the spec's.
    Existed(usize),
}

/// Creates the missing topics, and returns one result per spec. The embedded broker cannot create topics on request, so
/// it must have been started with all of them.
///
/// # Errors
/// Returns an error if the broker is unreachable or refuses the request.
pub async fn create(
    options: &KafkaOptions,
    specs: &[TopicSpec],
    timeout: Duration,
) -> Result<Vec<Created>, Error> {
    let before = topics(options, timeout).await?;
    let missing: Vec<&TopicSpec> = specs.iter().filter(|spec| !before.contains_key(&spec.name)).collect();
    if !missing.is_empty() {
        Creator::new(options, Creation::Apply, timeout).await?.create_all(&missing).await?;
    }
    let mut found = Vec::with_capacity(specs.len());
    for spec in specs {
        if let Some(partitions) = before.get(&spec.name) {
            found.push(Created::Existed(*partitions));
            continue;
        }
        // The metadata lists a new topic before its partitions have leaders. Fetching the offsets waits for the
        // leaders, so that the first records sent to the topic are not refused.
        let partitions = wait_until_listed(options, &spec.name, timeout).await?;
        offset_ranges(options, &spec.name, partitions, timeout).await?;
        found.push(Created::New);
    }
    Ok(found)
}

/// Returns the default settings for a new topic, or `None` if it exists. The defaults are `options.partitions`
/// partitions, a week's retention, and the replicas of [`Replication::choose`].
pub async fn spec_if_missing(options: &KafkaOptions, name: &str) -> Result<Option<TopicSpec>, Error> {
    if topics(options, SPEC_TIMEOUT).await?.contains_key(name) {
        return Ok(None);
    }

    let replication = Replication::choose(options, name, None).await?;
    Ok(Some(TopicSpec::new(name.to_owned(), options.partitions, replication)))
}

/// Checks that each topic in `names` exists.
pub async fn check(options: &KafkaOptions, names: &[String], timeout: Duration) -> Result<(), Error> {
    let found = topics(options, timeout).await?;
    match names.iter().find(|name| !found.contains_key(*name)) {
        Some(missing) => Err(unlisted_topic_error(options, missing, timeout).await),
        None => Ok(()),
    }
}

/// Waits until the broker's metadata lists a new topic, and returns its partition count.
async fn wait_until_listed(options: &KafkaOptions, topic: &str, timeout: Duration) -> Result<usize, Error> {
    let deadline = tokio::time::Instant::now() + timeout;
    loop {
        if let Some(partitions) = topics(options, timeout).await?.get(topic) {
            return Ok(*partitions);
        }
        if tokio::time::Instant::now() > deadline {
            return Err(Error::NoTopic(topic.to_owned()));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Deletes the topics in `names`, and ignores any that do not exist.
pub async fn delete(options: &KafkaOptions, names: &[&str], timeout: Duration) -> Result<(), Error> {
    let admin = admin_client(options).await?;
    let results = admin
        .delete_topics(names, &AdminOptions::new().operation_timeout(Some(timeout)))
        .await
        .map_err(Error::kafka("failed to delete topics"))?;
    for result in results {
        match result {
            Ok(_) | Err((_, RDKafkaErrorCode::UnknownTopicOrPartition)) => {}
            Err((_, code)) => {
                let source = rdkafka::error::KafkaError::AdminOp(code);
                return Err(Error::Kafka { context: "failed to delete a topic", source });
            }
        }
    }
    Ok(())
}

/// Lists all topics with their partition counts.
///
/// # Errors
/// Returns [`Error::BrokerAway`] if no broker responds within `timeout`, or [`Error::Kafka`] if the settings are
/// invalid or SASL or TLS fails.
pub async fn topics(options: &KafkaOptions, timeout: Duration) -> Result<BTreeMap<String, usize>, Error> {
    let metadata = metadata(options, None, timeout).await?;
    let usable =
        metadata.topics().iter().filter(|topic| topic.error().is_none() && !topic.partitions().is_empty());
    Ok(usable.map(|topic| (topic.name().to_owned(), topic.partitions().len())).collect())
}

/// The number of live brokers.
pub async fn broker_count(options: &KafkaOptions, timeout: Duration) -> Result<usize, Error> {
    Ok(broker_ids(options, timeout).await?.len())
}

pub(crate) async fn broker_ids(options: &KafkaOptions, timeout: Duration) -> Result<Vec<i32>, Error> {
    Ok(metadata(options, None, timeout).await?.brokers().iter().map(|broker| broker.id()).collect())
}

/// Whether the Kafka ACLs deny this client access to `topic`. [`topics`] cannot show that, because the broker silently
/// omits denied topics from the list of all topics.
pub async fn is_denied(options: &KafkaOptions, topic: &str, timeout: Duration) -> Result<bool, Error> {
    let metadata = metadata(options, Some(topic.to_owned()), timeout).await?;
    let mut errors = metadata.topics().iter().filter_map(|topic| topic.error());
    Ok(errors.any(|error| RDKafkaErrorCode::from(error) == RDKafkaErrorCode::TopicAuthorizationFailed))
}

/// Deletes the records of a partition below `offset`, as retention would. For tests.
pub async fn delete_records(
    options: &KafkaOptions,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<(), Error> {
    let (admin, mut ends) = (admin_client(options).await?, rdkafka::TopicPartitionList::new());
    let delete = async {
        ends.add_partition_offset(topic, partition, rdkafka::Offset::Offset(offset))?;
        admin.delete_records(&ends, &AdminOptions::new()).await.map(drop)
    };
    delete.await.map_err(Error::kafka("failed to delete records"))
}

/// Builds the error for a `topic` that is missing from the result of [`topics`]. Either an ACL denies access to the
/// topic, or the topic does not exist.
async fn unlisted_topic_error(options: &KafkaOptions, topic: &str, timeout: Duration) -> Error {
    match is_denied(options, topic, timeout).await {
        Ok(true) => Error::Configuration {
            topic: topic.to_owned(),
            problem: "not authorized; check the ACLs".to_owned(),
        },
        _ => Error::NoTopic(topic.to_owned()),
    }
}

pub(crate) async fn metadata(
    options: &KafkaOptions,
    topic: Option<String>,
    timeout: Duration,
) -> Result<Metadata, Error> {
    with_metadata(options, topic, timeout, |_, metadata| Ok(metadata)).await
}

/// Fetches the metadata with a new client, and then calls `then`, which may block.
pub(crate) async fn with_metadata<T: Send + 'static>(
    options: &KafkaOptions,
    topic: Option<String>,
    timeout: Duration,
    then: impl FnOnce(&Plain, Metadata) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    Login::loaded(options).await?;
    let options = options.clone();
    tokio::task::spawn_blocking(move || {
        let client = metadata_client(&options)?;
        let metadata = client.fetch_metadata(topic.as_deref(), timeout).map_err(|_| {
            // A failed SASL login or TLS handshake makes the request time out, just as an unreachable broker does. Look
            // for the real cause in the client's event queue. Each poll returns at most one event.
            let mut errors = (0..1000).filter_map(|_| client.poll(Duration::ZERO)?.err());
            errors
                .find_map(|error| Error::refused_connection(&error))
                .unwrap_or(Error::BrokerAway(options.brokers))
        })?;
        then(&client, metadata)
    })
    .await?
}

/// Returns the range from the first offset to the end offset for each partition of `topic`, indexed by partition. The
/// ranges include the records of open transactions. A partition has no leader just after it is created. While a leader
/// is missing, the request is retried for up to `timeout`.
///
/// # Errors
/// Returns an error if the broker is unreachable, or if the topic does not exist or is denied by an ACL.
pub async fn offsets(
    options: &KafkaOptions,
    topic: &str,
    timeout: Duration,
) -> Result<Vec<Range<i64>>, Error> {
    match topics(options, timeout).await?.get(topic) {
        Some(partitions) => offset_ranges(options, topic, *partitions, timeout).await,
        None => Err(unlisted_topic_error(options, topic, timeout).await),
    }
}

async fn offset_ranges(
    options: &KafkaOptions,
    topic: &str,
    partitions: usize,
    timeout: Duration,
) -> Result<Vec<Range<i64>>, Error> {
    retry_while_leaderless(timeout, || {
        let (options, topic) = (options.clone(), topic.to_owned());
        let task = tokio::task::spawn_blocking(move || watermarks(&options, &topic, partitions, timeout));
        async { task.await? }
    })
    .await
}

/// Runs `request`. If it fails because a partition has no leader, retries it for up to `timeout`.
pub(crate) async fn retry_while_leaderless<T, Response: Future<Output = Result<T, Error>>>(
    timeout: Duration,
    request: impl Fn() -> Response,
) -> Result<T, Error> {
    let deadline = Instant::now() + timeout;
    loop {
        match request().await {
            Err(Error::Kafka { source, .. }) if has_no_leader_yet(&source) && Instant::now() < deadline => {
                tokio::time::sleep(LEADER_RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

fn watermarks(
    options: &KafkaOptions,
    topic: &str,
    partitions: usize,
    timeout: Duration,
) -> Result<Vec<Range<i64>>, Error> {
    let consumer = metadata_client(options)?;
    (0..i32::try_from(partitions).unwrap_or(i32::MAX))
        .map(|partition| {
            let (low, high) = consumer
                .fetch_watermarks(topic, partition, timeout)
                .map_err(Error::kafka("failed to fetch offsets"))?;
            Ok(low..high)
        })
        .collect()
}

/// Whether `error` means that a partition has no leader. That happens after topic creation and during a leader change.
fn has_no_leader_yet(error: &KafkaError) -> bool {
    matches!(
        error.rdkafka_error_code(),
        Some(
            RDKafkaErrorCode::NotLeaderForPartition
                | RDKafkaErrorCode::LeaderNotAvailable
                | RDKafkaErrorCode::UnknownTopicOrPartition
        )
    )
}

fn metadata_client(options: &KafkaOptions) -> Result<Plain, Error> {
    let mut config = options.client("brew-admin");
    // End offsets must include open transactions. With `read_committed`, they would stop at the oldest open
    // transaction.
    config.set("isolation.level", "read_uncommitted");
    Ok(plain_client::create(options, &config)?.0)
}
