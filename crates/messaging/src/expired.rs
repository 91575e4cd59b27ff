//! Finds the partitions from which retention may have deleted the records since a given time.

use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rdkafka::Message as _;

use crate::{
    Error, KafkaOptions, Offsets, TopicPartition,
    group::{Group, PartitionLog},
    reader::{Isolation, read_messages},
};

const TIMEOUT: Duration = Duration::from_secs(30);
/// A partition's next record is sought among this many offsets. Markers and compaction leave offsets without records.
const SEARCHED_OFFSETS: i64 = 1000;

/// A partition that [may have expired](PartitionLog::may_have_expired).
#[derive(Debug, Clone)]
pub struct Expired {
    /// The partition.
    pub name: TopicPartition,
    /// Its log start offset.
    pub start: i64,
    /// The timestamp of its first record, if it has one.
    pub oldest: Option<SystemTime>,
}

impl PartitionLog {
    /// Whether Kafka has deleted records, and retains none from before the time of the [survey](Group::survey).
    /// Kafka does not keep the timestamps of deleted records, so a quiet partition can look so without a loss.
    #[must_use]
    pub fn may_have_expired(&self) -> bool {
        self.start > 0 && self.at_time <= self.start
    }
}

impl Group {
    /// Returns the partitions of `topics` that may have lost records from the Unix time `unix_ms` or later.
    pub async fn expired_since(
        &self,
        options: &KafkaOptions,
        topics: &[String],
        unix_ms: i64,
    ) -> Result<Vec<Expired>, Error> {
        let mut expired = Vec::new();
        for topic in topics {
            let mut logs = self.survey(topic, Some(unix_ms)).await?;
            logs.retain(|_, log| log.may_have_expired());

            let offsets = |offset: fn(&PartitionLog) -> i64| {
                Offsets::from_iter(
                    logs.iter().map(|(name, log)| (topic.as_str(), name.partition, offset(log))),
                )
            };
            let (starts, ends) = (offsets(|log| log.start), offsets(|log| log.end));
            let oldest = first_timestamps(options, topic, &starts, &ends).await?;
            for (name, log) in logs {
                expired.push(Expired {
                    oldest: oldest.get(&name.partition).copied(),
                    name,
                    start: log.start,
                });
            }
        }
        Ok(expired)
    }
}

/// Returns the timestamp of the first record between two offsets, for each partition of `topic` that has one.
pub async fn first_timestamps(
    options: &KafkaOptions,
    topic: &str,
    from: &Offsets,
    to: &Offsets,
) -> Result<BTreeMap<i32, SystemTime>, Error> {
    let ranges = from.ranges_to(&to.zip(from, |end, start| end.min(start + SEARCHED_OFFSETS)), topic);
    let (options, topic) = (options.clone(), topic.to_owned());

    let read = move || {
        let wanted = ranges.iter().filter(|range| !range.is_empty()).count();
        let mut times = BTreeMap::new();
        read_messages(&options, &topic, &ranges, Isolation::Uncommitted, TIMEOUT, |message| {
            let unix_ms = message.timestamp().to_millis().and_then(|ms| u64::try_from(ms).ok());
            let time = UNIX_EPOCH + Duration::from_millis(unix_ms.unwrap_or_default());
            times.entry(message.partition()).or_insert(time);
            if times.len() == wanted { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(times)
    };
    tokio::task::spawn_blocking(read).await?
}
