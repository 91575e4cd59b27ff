//! Topics: making, counting, deleting.

use std::{
    collections::BTreeMap,
    ops::Range,
    time::{Duration, Instant},
};

use rdkafka::{
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    consumer::{BaseConsumer, Consumer as _},
    error::{KafkaError, RDKafkaErrorCode},
    metadata::Metadata,
};

use crate::{Error, KafkaOptions, client_log::Plain, dead_letter::EXTRA_BYTES};

/// Before a partition without a leader is asked again.
const LEADER_PAUSE: Duration = Duration::from_millis(50);

/// Apache Kafka's default of one week. A longer broker default would keep records beyond the inbox's retention.
const SEGMENT_MS: &str = "604800000";

/// A topic as it should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSpec {
    /// Its name.
    pub name: String,
    /// How many partitions; frozen once made.
    pub partitions: usize,
    /// How many copies.
    pub replication: i32,
    /// How many of them must have a record before it is acknowledged, its leader's among them.
    pub min_in_sync: i32,
    /// How long records are kept.
    pub retention_ms: i64,
    /// Room on top of [`KafkaOptions::max_message_bytes`], in bytes.
    pub extra_bytes: usize,
    /// Whether the newest record of each key stays for ever; `retention_ms` then says how long all of them do.
    pub compacted: bool,
}

impl TopicSpec {
    /// The same for dead letters: with room for the reason beside a record that is itself as large as can be.
    #[must_use]
    pub fn of_dead_letters(self) -> Self {
        Self { extra_bytes: EXTRA_BYTES, ..self }
    }
}

/// What [`create`] found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Created {
    /// It was not there.
    New,
    /// It was there, with the right number of partitions.
    Existed,
}

/// Makes the topics that are not there, and returns what was found for each. A broker that cannot make topics (the
/// embedded one) must have them.
///
/// # Errors
/// The broker is away or refuses; a topic is there with another number of partitions.
pub async fn create(
    options: &KafkaOptions,
    specs: &[TopicSpec],
    timeout: Duration,
) -> Result<Vec<Created>, Error> {
    let before = topics(options, timeout).await?;
    let missing: Vec<&TopicSpec> = specs.iter().filter(|spec| !before.contains_key(&spec.name)).collect();
    if !missing.is_empty() {
        make(options, &missing, timeout).await?;
    }
    let mut found = Vec::with_capacity(specs.len());
    for spec in specs {
        let partitions = appears(options, &spec.name, timeout).await?;
        if partitions != spec.partitions {
            let (topic, declared) = (spec.name.clone(), spec.partitions);
            return Err(Error::PartitionCount { topic, found: partitions, declared });
        }
        let existed = before.contains_key(&spec.name);
        if !existed {
            // The broker tells of a topic before it leads its partitions: what is sent at once would be refused.
            ends_of(options, &spec.name, partitions, timeout).await?;
        }
        found.push(if existed { Created::Existed } else { Created::New });
    }
    Ok(found)
}

/// Checks that each of `names` is there with the partitions that `options` declare: what is keyed by aggregate must
/// not be spread anew.
///
/// # Errors
/// The broker is away, a topic is not there, or it has another number of partitions.
pub async fn check(options: &KafkaOptions, names: &[String], timeout: Duration) -> Result<(), Error> {
    let found = topics(options, timeout).await?;
    for name in names {
        match found.get(name) {
            None => return Err(unlisted(options, name, timeout).await),
            Some(count) if *count != options.partitions => {
                let (topic, declared) = (name.clone(), options.partitions);
                return Err(Error::PartitionCount { topic, found: *count, declared });
            }
            Some(_) => {}
        }
    }
    Ok(())
}

async fn make(options: &KafkaOptions, specs: &[&TopicSpec], timeout: Duration) -> Result<(), Error> {
    let limits: Vec<(String, String, String)> = specs
        .iter()
        .map(|spec| {
            let max_bytes = options.max_message_bytes + spec.extra_bytes;
            (spec.retention_ms.to_string(), max_bytes.to_string(), spec.min_in_sync.to_string())
        })
        .collect();
    let new: Vec<NewTopic<'_>> = specs
        .iter()
        .zip(&limits)
        .map(|(spec, (retention, max_bytes, min_in_sync))| {
            let partitions = i32::try_from(spec.partitions).unwrap_or(i32::MAX);
            let topic = NewTopic::new(&spec.name, partitions, TopicReplication::Fixed(spec.replication));
            let kept = if spec.compacted {
                topic.set("cleanup.policy", "compact").set("min.compaction.lag.ms", retention)
            } else {
                topic.set("retention.ms", retention).set("segment.ms", SEGMENT_MS)
            };
            kept.set("max.message.bytes", max_bytes).set("min.insync.replicas", min_in_sync)
        })
        .collect();
    let admin = admin_client(options)?;
    let results = admin
        .create_topics(&new, &AdminOptions::new().operation_timeout(Some(timeout)))
        .await
        .map_err(Error::kafka("failed to create topics"))?;
    for result in results {
        match result {
            Ok(_) | Err((_, RDKafkaErrorCode::TopicAlreadyExists)) => {}
            Err((topic, RDKafkaErrorCode::TopicAuthorizationFailed)) => {
                return Err(Error::Configuration {
                    topic,
                    problem: "not authorized to create it".to_owned(),
                });
            }
            Err((_, code)) => {
                let source = rdkafka::error::KafkaError::AdminOp(code);
                return Err(Error::Kafka { context: "failed to create a topic", source });
            }
        }
    }
    Ok(())
}

/// Waits until the broker tells of a topic that was just made.
async fn appears(options: &KafkaOptions, topic: &str, timeout: Duration) -> Result<usize, Error> {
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

/// Deletes those of `names` that are there.
///
/// # Errors
/// The broker is away or refuses.
pub async fn delete(options: &KafkaOptions, names: &[&str], timeout: Duration) -> Result<(), Error> {
    let admin = admin_client(options)?;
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

/// Every topic, with its number of partitions.
///
/// # Errors
/// [`Error::BrokerAway`] after `timeout`.
pub async fn topics(options: &KafkaOptions, timeout: Duration) -> Result<BTreeMap<String, usize>, Error> {
    let metadata = metadata(options, None, timeout).await?;
    let usable =
        metadata.topics().iter().filter(|topic| topic.error().is_none() && !topic.partitions().is_empty());
    Ok(usable.map(|topic| (topic.name().to_owned(), topic.partitions().len())).collect())
}

/// The number of live brokers.
///
/// # Errors
/// [`Error::BrokerAway`] after `timeout`.
pub async fn broker_count(options: &KafkaOptions, timeout: Duration) -> Result<usize, Error> {
    Ok(metadata(options, None, timeout).await?.brokers().len())
}

/// Whether the ACLs hide `topic` from this login. The list of all topics omits such a topic without an error.
///
/// # Errors
/// As [`topics`].
pub async fn is_denied(options: &KafkaOptions, topic: &str, timeout: Duration) -> Result<bool, Error> {
    let metadata = metadata(options, Some(topic.to_owned()), timeout).await?;
    let mut errors = metadata.topics().iter().filter_map(|topic| topic.error());
    Ok(errors.any(|error| RDKafkaErrorCode::from(error) == RDKafkaErrorCode::TopicAuthorizationFailed))
}

/// Deletes the records of a partition below `offset`, as retention would. For tests.
///
/// # Errors
/// The broker is unreachable or refuses.
#[doc(hidden)]
pub async fn delete_records(
    options: &KafkaOptions,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<(), Error> {
    let (admin, mut ends) = (admin_client(options)?, rdkafka::TopicPartitionList::new());
    let delete = async {
        ends.add_partition_offset(topic, partition, rdkafka::Offset::Offset(offset))?;
        admin.delete_records(&ends, &AdminOptions::new()).await.map(drop)
    };
    delete.await.map_err(Error::kafka("failed to delete records"))
}

/// Explains why [`topics`] does not list `topic`.
async fn unlisted(options: &KafkaOptions, topic: &str, timeout: Duration) -> Error {
    match is_denied(options, topic, timeout).await {
        Ok(true) => Error::Configuration {
            topic: topic.to_owned(),
            problem: "not authorized; check the ACLs".to_owned(),
        },
        _ => Error::NoTopic(topic.to_owned()),
    }
}

async fn metadata(
    options: &KafkaOptions,
    topic: Option<String>,
    timeout: Duration,
) -> Result<Metadata, Error> {
    let options = options.clone();
    tokio::task::spawn_blocking(move || {
        let client = metadata_client(&options)?;
        client.fetch_metadata(topic.as_deref(), timeout).map_err(|_| {
            // The request only times out. The cause is among the client's events, and each poll takes one of them.
            let mut errors = (0..1000).filter_map(|_| client.poll(Duration::ZERO)?.err());
            errors
                .find_map(|error| Error::refused_connection(&error))
                .unwrap_or(Error::BrokerAway(options.brokers))
        })
    })
    .await?
}

/// First and next offset of each partition of `topic`, by partition number, also of what is not decided. A
/// partition that has no leader just now, as right after it was made, is asked again until `timeout`.
///
/// # Errors
/// The broker is away, or there is no such topic.
pub async fn offsets(
    options: &KafkaOptions,
    topic: &str,
    timeout: Duration,
) -> Result<Vec<Range<i64>>, Error> {
    match topics(options, timeout).await?.get(topic) {
        Some(partitions) => ends_of(options, topic, *partitions, timeout).await,
        None => Err(unlisted(options, topic, timeout).await),
    }
}

async fn ends_of(
    options: &KafkaOptions,
    topic: &str,
    partitions: usize,
    timeout: Duration,
) -> Result<Vec<Range<i64>>, Error> {
    of_leaders(timeout, || {
        let (options, topic) = (options.clone(), topic.to_owned());
        let asked = tokio::task::spawn_blocking(move || watermarks(&options, &topic, partitions, timeout));
        async { asked.await? }
    })
    .await
}

/// What partitions' leaders answer; asked again until `timeout` where there is none just now, as right after a topic
/// was made.
pub(crate) async fn of_leaders<T, Answer: Future<Output = Result<T, Error>>>(
    timeout: Duration,
    ask: impl Fn() -> Answer,
) -> Result<T, Error> {
    let deadline = Instant::now() + timeout;
    loop {
        match ask().await {
            Err(Error::Kafka { source, .. }) if has_no_leader_yet(&source) && Instant::now() < deadline => {
                tokio::time::sleep(LEADER_PAUSE).await;
            }
            answer => return answer,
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

/// A broker that has made a topic may not lead its partitions yet; so also while leaders change.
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

pub(crate) fn admin_client(options: &KafkaOptions) -> Result<AdminClient<Plain>, Error> {
    options
        .client("brew-admin")
        .create_with_context(Plain)
        .map_err(Error::kafka("failed to create an admin client"))
}

fn metadata_client(options: &KafkaOptions) -> Result<BaseConsumer<Plain>, Error> {
    let mut config = options.client("brew-admin");
    // An end is behind all that is written, also by transactions that are not decided; the client would say where the
    // first of those begins.
    config.set("isolation.level", "read_uncommitted");
    config.create_with_context(Plain).map_err(Error::kafka("failed to create a metadata client"))
}
