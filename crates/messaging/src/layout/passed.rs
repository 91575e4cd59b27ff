//! Decides whether a consumer has passed the predecessors of a record whose key has moved.
//!
//! An **end** is a partition and the offset after the key's last possible record in it. An end is **passed** if the
//! consumer's offset or the log start has reached it. An end that the topic lacks is passed too, because no predecessor
//! can be there.

use std::collections::{BTreeMap, BTreeSet};

use super::Predecessors;
use crate::{
    Received, TopicPartition,
    group::{GroupOffset, PartitionLog},
};

/// The limit for remembered ends that the topic lacks. Forgetting them only causes another survey.
const MAX_VOID_ENDS: usize = 10_000;

impl Received {
    /// What the record must wait for in the topic with the id `topic_id`. A record never waits for its own partition.
    #[must_use]
    pub fn predecessors_in(&self, topic_id: Option<u128>) -> Option<Predecessors> {
        let mut predecessors = self.predecessors().filter(|found| found.is_of_topic(topic_id))?;
        predecessors.ends.retain(|(partition, _)| *partition != self.partition);
        Some(predecessors)
    }

    /// The partition count in the header `outbox-after`, or 0. Of a key's two records in different partitions, the one
    /// with the lower count is earlier.
    #[must_use]
    pub fn partition_count(&self) -> i32 {
        self.predecessors().and_then(|found| found.partitions.try_into().ok()).unwrap_or_default()
    }
}

/// The ends in one topic that are known to be passed. Drop it after a restore, a rebalance or a new topic id.
#[derive(Debug, Clone, Default)]
pub struct Passed {
    consumed: BTreeMap<i32, i64>,
    log_starts: BTreeMap<i32, i64>,
    void: BTreeSet<(i32, i64)>,
}

impl Passed {
    /// The first of `ends` that is not known to be passed.
    #[must_use]
    pub fn first_unpassed(&self, ends: &[(i32, i64)]) -> Option<(i32, i64)> {
        let is_consumed = |(partition, end)| self.consumed.get(&partition).is_some_and(|at| *at >= end);
        ends.iter().copied().find(|end| !is_consumed(*end) && self.needs_offset(*end))
    }

    /// Whether only the consumer's offset can pass this end, so that a restore can undo it.
    #[must_use]
    pub fn needs_offset(&self, (partition, end): (i32, i64)) -> bool {
        end > self.log_starts.get(&partition).copied().unwrap_or_default()
            && !self.void.contains(&(partition, end))
    }

    /// Learns from `logs`, the result of [`Group::survey`](crate::group::Group::survey). `stored` returns a partition's
    /// offset in the consumer's database. `awaited` must be from records that were read before the survey began.
    pub fn update(
        &mut self,
        logs: &BTreeMap<TopicPartition, PartitionLog>,
        stored: impl Fn(i32) -> i64,
        awaited: impl IntoIterator<Item = (i32, i64)>,
    ) {
        let logs = BTreeMap::from_iter(logs.iter().map(|(name, log)| (name.partition, log)));
        for (partition, log) in &logs {
            // The database is lower after a restore, and Kafka after an operator has rewound the group.
            let committed = match log.committed {
                GroupOffset::Missing => 0,
                GroupOffset::Tracked(offset) | GroupOffset::Reset(offset) => offset,
            };
            self.consumed.insert(*partition, committed.min(stored(*partition)));
            self.log_starts.insert(*partition, log.start);
        }

        // A survey omits the partitions without a leader, so only the count shows that a partition does not exist.
        let count = logs.values().next().map(|log| log.partitions);
        let is_void = |(partition, end): &(i32, i64)| {
            count.is_some_and(|count| *partition >= count)
                || logs.get(partition).is_some_and(|log| *end > log.end)
        };
        if self.void.len() >= MAX_VOID_ENDS {
            self.void.clear();
        }
        self.void.extend(awaited.into_iter().filter(is_void));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Partition 0 has the offsets 5 to 19, and partition 1 has no leader.
    fn after_survey(committed: GroupOffset, stored: i64, awaited: &[(i32, i64)]) -> Passed {
        let log = PartitionLog { topic_id: None, partitions: 2, start: 5, end: 20, at_time: 5, committed };
        let logs = [(TopicPartition { topic: "orders".to_owned(), partition: 0 }, log)].into();
        let mut passed = Passed::default();
        passed.update(&logs, |_| stored, awaited.iter().copied());
        passed
    }

    #[test]
    fn end_needs_both_offsets_unless_it_has_expired_or_cannot_exist() {
        for (committed, stored, end, is_passed) in [
            (GroupOffset::Tracked(10), 10, (0, 10), true),
            (GroupOffset::Tracked(10), 9, (0, 10), false),
            (GroupOffset::Reset(9), 10, (0, 10), false),
            (GroupOffset::Missing, 10, (0, 10), false),
            (GroupOffset::Missing, 0, (0, 5), true),
            (GroupOffset::Missing, 0, (0, 20), false),
            (GroupOffset::Missing, 0, (0, 21), true),
            (GroupOffset::Missing, 0, (1, 1), false),
            (GroupOffset::Missing, 0, (2, 1), true),
        ] {
            let found = after_survey(committed, stored, &[end]).first_unpassed(&[end]);
            assert_eq!(found.is_none(), is_passed, "{committed:?} {stored} {end:?}");
        }
    }

    #[test]
    fn old_survey_does_not_pass_a_later_cut() {
        let passed = after_survey(GroupOffset::Tracked(20), 20, &[]);
        assert_eq!(passed.first_unpassed(&[(0, 20), (0, 21)]), Some((0, 21)));
        assert_eq!(passed.first_unpassed(&[(2, 1)]), Some((2, 1)));
    }
}
