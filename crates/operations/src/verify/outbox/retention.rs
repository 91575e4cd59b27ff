//! Decides whether Kafka may have removed a row's record.

use std::time::SystemTime;

/// The signs that retention or compaction has removed records from one Kafka partition.
pub(super) struct Partition {
    /// True if retention may have deleted the records of some of the rows being checked. This requires two things:
    /// Kafka has deleted records from the topic, and this partition has no record left that predates those rows.
    may_have_expired: bool,
    /// True if the topic is compacted and some of this partition's offsets have no record.
    may_be_compacted: bool,
    /// The earliest `published_at` among the rows whose records are still in this partition.
    first_mark: Option<SystemTime>,
}

impl Partition {
    pub(super) fn new(may_have_expired: bool, may_be_compacted: bool) -> Self {
        Self { may_have_expired, may_be_compacted, first_mark: None }
    }

    /// Notes that the partition still has the Kafka record of a row that was published at `published_at`.
    pub(super) fn retains(&mut self, published_at: SystemTime) {
        self.first_mark = Some(self.first_mark.map_or(published_at, |first| first.min(published_at)));
    }

    /// Returns whether retention or compaction may have removed the record of a row that was created at `created_at`.
    ///
    /// Retention deletes the lowest offsets first. If row B was created after row A was marked as published, B's record
    /// has a higher offset than A's. B's record therefore cannot have expired while Kafka still has A's. `first_mark`
    /// is the `published_at` of the earliest such row A. Both `created_at` and `published_at` come from the database's
    /// clock, so they are comparable.
    pub(super) fn may_have_removed(&self, created_at: SystemTime) -> bool {
        self.may_be_compacted
            || (self.may_have_expired && self.first_mark.is_none_or(|mark| created_at <= mark))
    }
}
