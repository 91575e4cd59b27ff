//! Decides whether Kafka may have removed a row's record.

use std::time::SystemTime;

/// The signs that retention or compaction has removed records from one Kafka partition.
pub(super) struct Partition {
    /// True if Kafka has deleted records from the topic, and this partition has no record left that predates the rows
    /// being checked. Retention may then have deleted the records of some of those rows too.
    may_have_expired: bool,
    /// True if the topic is compacted and some of this partition's offsets have no record.
    may_be_compacted: bool,
    /// The earliest `published_at` of a row whose record the partition still has.
    first_mark: Option<SystemTime>,
}

impl Partition {
    pub(super) fn new(may_have_expired: bool, may_be_compacted: bool) -> Self {
        Self { may_have_expired, may_be_compacted, first_mark: None }
    }

    /// Notes that the partition still has the Kafka record of a row that was marked at `published_at`.
    pub(super) fn retains(&mut self, published_at: SystemTime) {
        self.first_mark = Some(self.first_mark.map_or(published_at, |first| first.min(published_at)));
    }

    /// Returns whether retention or compaction may have removed the record of a row that was created at `created_at`.
    ///
    /// Retention deletes the lowest offsets first. If the row was created after another row was marked, its record has
    /// a higher offset than that row's record. It therefore cannot have expired while Kafka still has the other record.
    /// `first_mark` is the earliest such marking time. Both times come from the database's clock.
    pub(super) fn may_have_removed(&self, created_at: SystemTime) -> bool {
        self.may_be_compacted
            || (self.may_have_expired && self.first_mark.is_none_or(|mark| created_at <= mark))
    }
}
