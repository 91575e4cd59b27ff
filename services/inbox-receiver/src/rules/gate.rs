//! Stops a partition at a record whose key has moved, until the stored offsets have passed the key's earlier records.
//!
//! Those records are then applied or waiting, so the check keeps the order from there on.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant, SystemTime},
};

use messaging::{TopicPartition, layout::Passed};

use super::position::{StoredOffsets, Survey};

/// A closed gate is reported after this time, and then at the same interval.
const LONG_WAIT: Duration = Duration::from_secs(30);

/// The gate of one active partition. A restore or a rewind deactivates the partition, which drops the gate.
#[derive(Default)]
pub(crate) struct Gate {
    passed: Passed,
    closed: Option<Closed>,
}

struct Closed {
    ends: Vec<(i32, i64)>,
    since: Instant,
    report_at: Instant,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Review {
    Unchanged,
    /// The caller must seek back to the refused record.
    Opened,
    /// The partition must start again in the topic's newest generation, or its events would sort before older ones.
    Outdated,
    LongWait {
        partition: i32,
        offset: i64,
    },
}

impl Gate {
    pub(crate) fn closed_since(&self) -> Option<Instant> {
        self.closed.as_ref().map(|closed| closed.since)
    }

    /// Whether the next record may be delivered. `ends` come from its header. After a refusal, the gate refuses every
    /// record until it has opened.
    pub(crate) fn admits(&mut self, ends: &[(i32, i64)], now: Instant) -> bool {
        if self.closed.is_none() && self.passed.first_unpassed(ends).is_some() {
            self.closed = Some(Closed { ends: ends.to_vec(), since: now, report_at: now + LONG_WAIT });
        }
        self.closed.is_none()
    }

    /// Tries to open the gate of the partition `name`, which is read in `generation`.
    pub(crate) fn review(
        &mut self,
        name: &TopicPartition,
        generation: SystemTime,
        survey: &Survey,
        stored: &StoredOffsets,
    ) -> Review {
        // In an older survey, a partition can end before the cut.
        let Some(closed) = self.closed.as_mut().filter(|closed| closed.since <= survey.started_at) else {
            return Review::Unchanged;
        };
        if stored.iter().any(|(other, row)| other.topic == name.topic && row.generation > generation) {
            return Review::Outdated;
        }

        let logs = survey.logs.iter().filter(|(other, _)| other.topic == name.topic);
        let logs = BTreeMap::from_iter(logs.map(|(other, log)| (other.clone(), *log)));
        let stored_offset = |partition| {
            let other = TopicPartition { topic: name.topic.clone(), partition };
            let row =
                stored.get(&other).zip(logs.get(&other)).filter(|(row, log)| !row.is_of_older_topic(log));
            row.map_or(0, |(row, _)| row.offset)
        };
        self.passed.update(&logs, stored_offset, closed.ends.iter().copied());

        let Some((partition, offset)) = self.passed.first_unpassed(&closed.ends) else {
            self.closed = None;
            return Review::Opened;
        };
        if survey.started_at < closed.report_at {
            return Review::Unchanged;
        }
        closed.report_at = survey.started_at + LONG_WAIT;
        Review::LongWait { partition, offset }
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use messaging::group::{GroupOffset, PartitionLog};

    use super::*;
    use crate::rules::position::StoredOffset;

    const END: &[(i32, i64)] = &[(0, 10)];
    const PASSED: StoredOffset = StoredOffset { offset: 10, topic_id: Some(1), generation: UNIX_EPOCH };

    /// Reviews the gate of partition 1. Partition 0 has `row`, and its log and its committed offset end at `end`.
    fn review(gate: &mut Gate, started_at: Instant, end: i64, row: StoredOffset) -> Review {
        let name = |topic: &str, partition| TopicPartition { topic: topic.to_owned(), partition };
        let committed = GroupOffset::Tracked(end);
        let log = PartitionLog { topic_id: Some(1), partitions: 2, start: 0, end, at_time: 0, committed };

        // Another topic would open the gate, or restart its partition.
        let logs = [(name("a", 0), log), (name("b", 0), PartitionLog { start: 99, end: 99, ..log })].into();
        let newer = StoredOffset { generation: SystemTime::now(), ..PASSED };
        let stored = [(name("a", 0), row), (name("b", 0), newer)].into();
        gate.review(&name("a", 1), UNIX_EPOCH, &Survey { started_at, logs }, &stored)
    }

    #[test]
    fn closed_gate_refuses_every_record_until_the_predecessors_are_stored() {
        let now = Instant::now();
        let mut gate = Gate::default();
        assert!(gate.admits(&[], now));
        assert!(!gate.admits(END, now));
        assert!(!gate.admits(&[], now));

        let behind = StoredOffset { offset: 9, ..PASSED };
        let later = now + LONG_WAIT;
        assert_eq!(review(&mut gate, now, 10, behind), Review::Unchanged);
        assert_eq!(review(&mut gate, later, 10, behind), Review::LongWait { partition: 0, offset: 10 });
        assert_eq!(review(&mut gate, later, 10, behind), Review::Unchanged);

        assert_eq!(review(&mut gate, later, 10, PASSED), Review::Opened);
        assert!(gate.admits(END, later));
        assert!(!gate.admits(&[(0, 11)], later));
    }

    #[test]
    fn gate_stays_closed_for_an_old_survey_another_topic_id_or_a_newer_generation() {
        let before = Instant::now();
        let now = before + Duration::from_secs(1);
        let mut gate = Gate::default();
        assert!(!gate.admits(END, now));

        let deleted_topic = StoredOffset { topic_id: Some(2), ..PASSED };
        let truncated = StoredOffset { generation: SystemTime::now(), ..PASSED };
        assert_eq!(review(&mut gate, before, 5, PASSED), Review::Unchanged);
        assert_eq!(review(&mut gate, now, 10, deleted_topic), Review::Unchanged);
        assert_eq!(review(&mut gate, now, 10, truncated), Review::Outdated);
        assert!(!gate.admits(END, now));
    }
}
