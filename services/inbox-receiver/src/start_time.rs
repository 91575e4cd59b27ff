//! Finds the time after `start_from` whose records Kafka no longer has.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use messaging::{Error, TopicPartition, admin::topic_settings, group::Group};

use crate::{rules::position::Gap, settings::Settings};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a gap for each partition of `topics` that may have lost records since the Unix time `since_ms`.
pub(crate) async fn find_gaps(
    Settings { kafka, consumer, .. }: &Settings,
    topics: BTreeSet<String>,
    since_ms: i64,
) -> Result<BTreeMap<TopicPartition, Gap>, Error> {
    let since = UNIX_EPOCH + Duration::from_millis(since_ms.unsigned_abs());
    let now = SystemTime::now();

    // A quiet partition can lack older records without having lost one since the start time.
    let mut suspects = Vec::new();
    for topic in topics {
        let retention = match topic_settings(kafka, &topic, TIMEOUT).await {
            Ok(settings) => settings.min_retention,
            // The login may lack DescribeConfigs.
            Err(Error::Configuration { .. }) => Duration::ZERO,
            Err(error) => return Err(error),
        };
        if now.duration_since(since).is_ok_and(|age| age >= retention) {
            suspects.push(topic);
        }
    }
    if suspects.is_empty() {
        return Ok(BTreeMap::new());
    }

    let expired = Group::new(kafka, consumer)?.expired_since(kafka, &suspects, since_ms).await?;
    // A producer sets a record's timestamp, which can therefore lie in the future.
    let gap = |oldest: Option<SystemTime>| Gap::Expired { since, until: oldest.unwrap_or(now).min(now) };
    Ok(expired.into_iter().map(|partition| (partition.name, gap(partition.oldest))).collect())
}
