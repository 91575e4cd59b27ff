//! Reads the retention and the other settings of topics.

use std::{collections::BTreeMap, future::Future, pin::Pin, time::Duration};

use rdkafka::admin::{AdminOptions, ConfigResource, OwnedResourceSpecifier, ResourceSpecifier};

use crate::{Error, KafkaOptions, plain_client::admin_client, replication::MIN_IN_SYNC};

const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the longest time in milliseconds for which each topic can retain a record, or `None` if there is no limit.
///
/// That time is `retention.ms` plus `segment.ms`. The broker deletes whole segments, so a record remains until the last
/// record of its segment has expired.
///
/// # Errors
/// Returns an error if the broker does not respond within `timeout` or refuses the request, or if one of the topics
/// does not exist.
pub async fn retentions(
    options: &KafkaOptions,
    topics: &[String],
    timeout: Duration,
) -> Result<BTreeMap<String, Option<u64>>, Error> {
    describe(options, topics, timeout, max_retention_ms).await
}

/// Whether `topic` is compacted, which lets the broker remove a record if a later record has the same key.
pub async fn is_compacted(options: &KafkaOptions, topic: &str, timeout: Duration) -> Result<bool, Error> {
    Ok(topic_settings(options, topic, timeout).await?.is_compacted)
}

/// The settings of a topic that affect Brew.
#[derive(Debug, Clone, Copy)]
pub struct TopicSettings {
    /// Whether `cleanup.policy` includes `compact`.
    pub is_compacted: bool,
    /// Retention deletes no record that is younger than this. It is zero if `retention.bytes` is set.
    pub min_retention: Duration,
    /// `retention.ms`, or a practically endless time if no record expires by its age.
    pub time_limit: Duration,
    /// The lower of `max.message.bytes` and `segment.bytes`.
    pub max_request_bytes: usize,
    /// `unclean.leader.election.enable`.
    pub has_unclean_elections: bool,
    /// `min.insync.replicas`, unless the broker hides it.
    pub min_in_sync: Option<u64>,
}

/// Reads the settings of `topic`, which needs the DescribeConfigs ACL.
pub async fn topic_settings(
    options: &KafkaOptions,
    topic: &str,
    timeout: Duration,
) -> Result<TopicSettings, Error> {
    let read = |topic: &ConfigResource| {
        // -1 means that there is no limit. Some Kafka-compatible brokers omit the limits that they do not have.
        let limit = |name| value(topic, name).ok().and_then(|text| text.parse::<u64>().ok());
        let deletes = has_policy(topic, "delete")?;
        let time_limit = Duration::from_millis(limit("retention.ms").filter(|_| deletes).unwrap_or(u64::MAX));
        let has_size_limit = deletes && limit("retention.bytes").is_some();
        let max_request_bytes = ["max.message.bytes", "segment.bytes"].into_iter().filter_map(limit).min();
        Ok(TopicSettings {
            is_compacted: has_policy(topic, "compact")?,
            min_retention: if has_size_limit { Duration::ZERO } else { time_limit },
            time_limit,
            max_request_bytes: max_request_bytes.map_or(usize::MAX, |bytes| bytes as usize),
            has_unclean_elections: value(topic, "unclean.leader.election.enable") == Ok("true"),
            min_in_sync: limit(MIN_IN_SYNC),
        })
    };
    let mut found = describe(options, &[topic.to_owned()], timeout, read).await?;
    found.remove(topic).ok_or_else(|| Error::NoTopic(topic.to_owned()))
}

/// Fetches the configuration of each topic, and calls `read` to extract a value from it. Returns the values, keyed by
/// topic name.
async fn describe<T>(
    options: &KafkaOptions,
    topics: &[String],
    timeout: Duration,
    read: impl Fn(&ConfigResource) -> Result<T, String>,
) -> Result<BTreeMap<String, T>, Error> {
    let resources: Vec<ResourceSpecifier<'_>> =
        topics.iter().map(|topic| ResourceSpecifier::Topic(topic)).collect();
    let admin_options = AdminOptions::new().request_timeout(Some(timeout));
    let admin = admin_client(options).await?;
    let found = admin.describe_configs(&resources, &admin_options).await;
    // Drop the client on a blocking thread, because closing it blocks.
    tokio::task::spawn_blocking(move || drop(admin)).await?;
    let found = found.map_err(Error::kafka("failed to fetch topic configurations"))?;
    let mut values = BTreeMap::new();
    for (topic, resource) in topics.iter().zip(found) {
        let problem = |problem: String| Error::Configuration { topic: topic.clone(), problem };
        let resource = resource.map_err(|code| problem(code.to_string()))?;
        if !matches!(&resource.specifier, OwnedResourceSpecifier::Topic(name) if name == topic) {
            return Err(problem("the broker returned the configuration of a different resource".to_owned()));
        }
        values.insert(topic.clone(), read(&resource).map_err(problem)?);
    }
    Ok(values)
}

fn value<'a>(topic: &'a ConfigResource, name: &str) -> Result<&'a str, String> {
    let entry = topic.get(name).and_then(|entry| entry.value.as_deref());
    entry.ok_or_else(|| format!("the broker did not return `{name}`"))
}

fn has_policy(topic: &ConfigResource, wanted: &str) -> Result<bool, String> {
    Ok(value(topic, "cleanup.policy")?.split(',').any(|policy| policy.trim() == wanted))
}

fn max_retention_ms(topic: &ConfigResource) -> Result<Option<u64>, String> {
    // Without the `delete` policy, a record is removed only when a later record with its key replaces it.
    if !has_policy(topic, "delete")? {
        return Ok(None);
    }
    let ms = |name: &str| {
        let text = value(topic, name)?;
        text.parse::<i64>().map_err(|_| format!("`{name}` is `{text}`, which is not an integer"))
    };
    let (retention, segment) = (ms("retention.ms")?, ms("segment.ms")?);
    Ok(u64::try_from(retention).ok().map(|retention| retention.saturating_add(segment.unsigned_abs())))
}

/// Returns a function that fetches the [`retentions`] of `topics` on each call, with a timeout of three seconds.
pub fn retention_fetcher(options: &KafkaOptions, topics: &[String]) -> impl Fn() -> RetentionFuture + use<> {
    let (options, topics) = (options.clone(), topics.to_owned());
    move || {
        let (options, topics) = (options.clone(), topics.clone());
        Box::pin(async move { retentions(&options, &topics, TIMEOUT).await })
    }
}

/// The future that each call of a [`retention_fetcher`] function returns.
pub type RetentionFuture = Pin<Box<dyn Future<Output = Result<BTreeMap<String, Option<u64>>, Error>> + Send>>;
