//! Decides where reading starts in a newly assigned partition.

use std::{
    collections::BTreeMap,
    time::{Instant, SystemTime},
};

use messaging::{
    TopicPartition,
    group::{GroupOffset, PartitionLog},
};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Kafka's state of every partition of the consumer's topics.
pub(crate) struct Survey {
    pub(crate) started_at: Instant,
    pub(crate) logs: BTreeMap<TopicPartition, PartitionLog>,
}

pub(crate) type StoredOffsets = BTreeMap<TopicPartition, StoredOffset>;

/// A row of `inbox_offsets`.
#[derive(Clone, Copy)]
pub(crate) struct StoredOffset {
    pub(crate) offset: i64,
    pub(crate) topic_id: Option<u128>,
    pub(crate) generation: SystemTime,
}

impl StoredOffset {
    pub(super) fn is_of_older_topic(&self, log: &PartitionLog) -> bool {
        self.topic_id.zip(log.topic_id).is_some_and(|(old, new)| old != new)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) offset: i64,
    pub(crate) gap: Option<Gap>,
}

/// Records that the consumer may never have read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Gap {
    #[error("{}", inbox::gaps::describe_gap(*start..*end))]
    Deleted { start: i64, end: i64 },
    #[error(
        "Kafka has deleted any records from the start time {} until {}",
        rfc3339(*since),
        rfc3339(*until)
    )]
    Expired { since: SystemTime, until: SystemTime },
    #[error("the topic was recreated, and the old one had been read up to offset {0}")]
    Recreated(i64),
    #[error("the log went back to offset {0}, so Kafka has lost records")]
    Truncated(i64),
}

impl Gap {
    /// Whether new records reuse the offsets of old ones.
    pub(crate) fn starts_generation(self) -> bool {
        matches!(self, Self::Recreated(_) | Self::Truncated(_))
    }
}

fn rfc3339(time: SystemTime) -> String {
    OffsetDateTime::from(time).format(&Rfc3339).unwrap_or_default()
}

/// `truncated_at` is an offset from which Kafka may have replaced records that were already read. `expired` is the gap
/// of a consumer that starts at `log.at_time`.
pub(crate) fn start(
    stored: Option<StoredOffset>,
    log: &PartitionLog,
    truncated_at: Option<i64>,
    expired: Option<Gap>,
) -> Start {
    let at = |offset: i64, gap| Start { offset: offset.max(log.start), gap };
    let recreated =
        stored.filter(|stored| stored.is_of_older_topic(log)).map(|stored| Gap::Recreated(stored.offset));
    if let Some(offset) = truncated_at.filter(|_| recreated.is_none()) {
        let unfinished = stored.map_or(log.at_time, |stored| stored.offset);
        return at(offset.max(log.at_time).min(unfinished), Some(Gap::Truncated(offset)));
    }

    // `brewctl inbox verify --rewind` lowers a tracked offset.
    let committed = match log.committed {
        GroupOffset::Reset(offset) => return at(offset, recreated),
        GroupOffset::Tracked(offset) => offset,
        GroupOffset::Missing => i64::MAX,
    };
    match stored {
        Some(_) if recreated.is_some() => at(log.start, recreated),
        Some(StoredOffset { offset, .. }) => at(
            offset.min(committed),
            (offset < log.start).then_some(Gap::Deleted { start: offset, end: log.start }),
        ),
        None => at(log.at_time.min(committed), expired),
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use GroupOffset::{Missing, Reset, Tracked};

    use super::*;

    #[test]
    fn start_depends_on_the_database_the_group_and_the_log() {
        let stored = |offset, topic_id| Some(StoredOffset { offset, topic_id, generation: UNIX_EPOCH });
        let deleted = Some(Gap::Deleted { start: 5, end: 10 });
        let expired = Some(Gap::Expired { since: UNIX_EPOCH, until: UNIX_EPOCH });
        for (case, stored, committed, offset, gap) in [
            ("a new consumer", None, Missing, 30, expired),
            ("another client's group", None, Reset(45), 45, None),
            ("a restore without offsets", None, Tracked(40), 30, expired),
            ("a replay from before the start time", stored(12, Some(1)), Tracked(12), 12, None),
            ("a restore", stored(15, Some(1)), Tracked(40), 15, None),
            ("expired offsets", stored(20, None), Missing, 20, None),
            ("a late commit", stored(10, Some(1)), Tracked(5), 10, None),
            ("a reset", stored(5, Some(1)), Reset(45), 45, None),
            ("retention", stored(5, Some(1)), Tracked(5), 10, deleted),
            ("a new topic", stored(20, Some(2)), Tracked(20), 10, Some(Gap::Recreated(20))),
        ] {
            let log =
                PartitionLog { topic_id: Some(1), partitions: 1, start: 10, end: 50, at_time: 30, committed };
            assert_eq!(start(stored, &log, None, expired), Start { offset, gap }, "{case}");
        }
    }

    #[test]
    fn truncation_skips_neither_unfinished_nor_new_records() {
        let log =
            PartitionLog { topic_id: None, partitions: 1, start: 0, end: 50, at_time: 0, committed: Missing };
        let stored = |offset| StoredOffset { offset, topic_id: None, generation: UNIX_EPOCH };
        let start_from = |offset| start(Some(stored(offset)), &log, Some(40), None).offset;
        assert_eq!([start_from(10), start_from(45)], [10, 40]);
    }
}
