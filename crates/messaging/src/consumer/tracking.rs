//! Detects that a consumer's database has lost transactions, for example in a restore.
//!
//! The consumer stores each partition's next offset in its database, in the transaction that applies the
//! records. The consumer commits that offset to Kafka afterwards. The database's offset is therefore never lower than
//! Kafka's, unless the database has lost transactions. The consumer compares the two offsets in an **offset check**,
//! which runs every five seconds and after partitions are assigned. If the database's offset is lower, the consumer
//! commits it to Kafka, and reads the partition again from there.
//!
//! The consumer's offset commits carry [`METADATA`], which makes them **tracked**. An offset without it was set by an
//! operator or by another program. The consumer accepts such an offset without comparing it with the
//! database's offset. It stores that offset in the database, and then commits it again with the metadata.
//!
//! A **gap** is a range of offsets that Kafka deleted before the consumer read them. The step that passes a gap carries
//! it, so that one transaction stores both.
//!
//! The database also has each topic's id. If that id is outdated, the stored offset is of a deleted topic, and counts
//! as 0. The consumer therefore returns to the start of the new topic. Its first step stores the new id, and a gap.
//!
//! While a record waits, its partition's offset stands still although later records are applied. The offset then cannot
//! reveal a restore. Each transaction on that partition therefore stores a new **stamp** with the offset, and checks
//! that the database has the member's previous one.

use std::{collections::BTreeMap, ops::Range};

use rdkafka::{Offset, TopicPartitionList};

use crate::{Offsets, Received, offsets::METADATA};

/// A change of one partition's offset in the consumer's database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The partition's topic.
    pub topic: String,
    /// The partition's number.
    pub partition: i32,
    /// The id of the topic that the offsets belong to, if it is known.
    pub topic_id: Option<u128>,
    /// The offset that the database must already have reached. If the database has no offset for the partition, its
    /// offset counts as 0.
    pub from: i64,
    /// The offset to store.
    pub to: i64,
    /// The offsets that the step passes although Kafka deleted them unread.
    pub gap: Option<Range<i64>>,
    /// The stamps to check and to store.
    pub stamps: Stamps,
    /// Other partitions of the topic, each with an offset that the database must have reached there.
    pub predecessors: Vec<(i32, i64)>,
}

/// The stamps of one step. Each is the member's clock, in microseconds since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stamps {
    /// The stamp that the database must have.
    pub expected: Option<i64>,
    /// The stamp to store, if a record still waits after the step.
    pub new: Option<i64>,
}

impl Step {
    fn new(topic: &str, partition: i32, from: i64, to: i64) -> Self {
        Self {
            topic: topic.to_owned(),
            partition,
            topic_id: None,
            from,
            to,
            gap: None,
            stamps: Stamps::default(),
            predecessors: Vec::new(),
        }
    }

    /// Returns a step that only verifies that the database still has what this one has stored.
    #[must_use]
    pub fn check_after(&self) -> Self {
        let stamps = Stamps { expected: self.stamps.new, new: self.stamps.new };
        Self { topic_id: self.topic_id, stamps, ..Self::new(&self.topic, self.partition, self.to, self.to) }
    }

    pub(super) fn only_renews_stamp(&self) -> bool {
        self.from == self.to && self.gap.is_none() && self.stamps.expected.is_some()
    }

    /// The range from the first to the last offset of this step that is below `log_start` and was not read. The member
    /// has read `records`, and everything before `read_offset`.
    pub(super) fn find_gap(
        &self,
        log_start: i64,
        read_offset: Option<i64>,
        records: &[Received],
    ) -> Option<Range<i64>> {
        let is_unread = |offset: &i64| {
            !records.iter().any(|one| {
                one.offset == *offset && one.partition == self.partition && one.topic == self.topic
            })
        };
        let mut deleted = read_offset.unwrap_or(self.from)..self.to.min(log_start);
        let first = deleted.find(is_unread)?;
        let last = deleted.rfind(is_unread).unwrap_or(first);
        Some(first..last + 1)
    }
}

/// A record that was not applied, because an earlier dead letter blocks its aggregate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldBack {
    /// The record's index in the batch.
    pub position: usize,
    /// The reason to write into this record's dead letter. It names the earlier record that blocks the aggregate.
    pub reason: String,
}

impl HeldBack {
    /// Collects a batch's blocked records. `reasons` has one entry per record: `Some` if the record is blocked, and
    /// `None` otherwise.
    pub fn of(reasons: impl IntoIterator<Item = Option<String>>) -> Vec<Self> {
        let reasons = reasons.into_iter().enumerate();
        reasons.filter_map(|(position, reason)| Some(Self { position, reason: reason? })).collect()
    }
}

/// The result of a consumer's transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The transaction has committed. It has applied all records except the listed ones.
    Applied(Vec<HeldBack>),
    /// The transaction was rolled back, because the database's offset is below [`Step::from`] in some partitions. The
    /// value holds the database's offsets for those partitions. It is empty if only [`Step::predecessors`] is unmet.
    Behind(Offsets),
}

/// The offset that the database must have for an assigned partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expected {
    /// The group's committed offset has not been fetched yet.
    Unknown,
    /// Any offset in the database is acceptable, because the group's offset in Kafka is not tracked. The value is that
    /// offset, if there is one. The next offset check copies it to the database.
    Any(Option<i64>),
    AtLeast(i64),
}

/// The expected offsets of one group member's assigned partitions.
#[derive(Debug, Clone, Default)]
pub(super) struct ExpectedOffsets(BTreeMap<(String, i32), Expected>);

impl ExpectedOffsets {
    pub(super) fn assign(&mut self, partitions: &TopicPartitionList) {
        let keys = partitions.elements().into_iter().map(|one| (one.topic().to_owned(), one.partition()));
        self.0.extend(keys.map(|key| (key, Expected::Unknown)));
    }

    pub(super) fn revoke(&mut self, partitions: &TopicPartitionList) {
        self.0.retain(|(topic, partition), _| partitions.find_partition(topic, *partition).is_none());
    }

    /// The partitions whose committed offsets must be fetched and passed to [`Self::set_committed`].
    pub(super) fn unknown(&self) -> Vec<(String, i32)> {
        self.0
            .iter()
            .filter(|(_, expected)| **expected == Expected::Unknown)
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Returns [`Self::unknown`] for a member that finds its positions itself, and counts them as known.
    pub(super) fn take_unknown(&mut self) -> Vec<(String, i32)> {
        let unknown = self.unknown();
        self.0.extend(unknown.iter().map(|key| (key.clone(), Expected::AtLeast(0))));
        unknown
    }

    pub(super) fn set_committed(&mut self, committed: &TopicPartitionList) {
        for one in committed.elements() {
            let expected = match one.offset() {
                Offset::Offset(offset) if one.metadata() == METADATA => Expected::AtLeast(offset),
                Offset::Offset(offset) => Expected::Any(Some(offset)),
                _ => Expected::Any(None),
            };
            self.0.entry((one.topic().to_owned(), one.partition())).and_modify(|entry| *entry = expected);
        }
    }

    /// The offset of the partition's next record to apply, if it is known.
    pub(super) fn get(&self, topic: &str, partition: i32) -> Option<i64> {
        match self.0.get(&(topic.to_owned(), partition)) {
            Some(Expected::AtLeast(offset)) => Some(*offset),
            _ => None,
        }
    }

    /// Whether the partition's committed offset lacks [`METADATA`].
    pub(super) fn is_untracked(&self, topic: &str, partition: i32) -> bool {
        matches!(self.0.get(&(topic.to_owned(), partition)), Some(Expected::Any(_)))
    }

    /// Whether an operator or another program has committed the partition's offset.
    pub(super) fn is_reset(&self, topic: &str, partition: i32) -> bool {
        matches!(self.0.get(&(topic.to_owned(), partition)), Some(Expected::Any(Some(_))))
    }

    /// Changes a partition's expected offset, unless the partition has been revoked meanwhile.
    pub(super) fn set(&mut self, topic: &str, partition: i32, offset: i64) {
        if let Some(entry @ (Expected::Any(_) | Expected::AtLeast(_))) =
            self.0.get_mut(&(topic.to_owned(), partition))
        {
            *entry = Expected::AtLeast(offset);
        }
    }

    /// Returns the steps that advance the database's offsets to `next_offsets`, sorted by partition.
    pub(super) fn steps_to(&self, next_offsets: &Offsets) -> Vec<Step> {
        let step = |(topic, partition, to): (&str, i32, i64)| {
            let from = match self.0.get(&(topic.to_owned(), partition))? {
                Expected::Unknown => return None,
                Expected::Any(_) => 0,
                Expected::AtLeast(offset) => *offset,
            };
            (from != to).then(|| Step::new(topic, partition, from, to))
        };
        next_offsets.iter().filter_map(step).collect()
    }

    /// Returns the steps for an offset check, at most one per partition. If a partition has an expected offset, its
    /// step verifies that offset and changes nothing. Otherwise the step stores the group's committed offset, or else
    /// the partition's entry in `positions`.
    pub(super) fn checks(&self, positions: &Offsets) -> Vec<Step> {
        let check = |((topic, partition), expected): (&(String, i32), &Expected)| {
            let (from, to) = match *expected {
                Expected::AtLeast(offset) => (offset, offset),
                Expected::Any(committed) => (0, committed.or_else(|| positions.find(topic, *partition))?),
                Expected::Unknown => return None,
            };
            Some(Step::new(topic, *partition, from, to))
        };
        self.0.iter().filter_map(check).collect()
    }

    /// Whether any of `records` comes from a partition that a rebalance has revoked. A partition that was revoked and
    /// then assigned again also counts.
    pub(super) fn has_lost_any(&self, records: &[Received]) -> bool {
        let expected = |record: &Received| self.0.get(&(record.topic.clone(), record.partition));
        records.iter().any(|record| matches!(expected(record), None | Some(Expected::Unknown)))
    }
}

/// The offset after the last of `records` in each partition.
pub(super) fn offsets_past<'r>(records: impl IntoIterator<Item = &'r Received>) -> Offsets {
    records.into_iter().map(|record| (record.topic.as_str(), record.partition, record.offset + 1)).collect()
}
