//! Decides whether Kafka may have removed a row's record.

use std::time::SystemTime;

/// The evidence of retention and compaction in one partition.
pub(super) struct Partition {
    /// The topic has deleted records, and this partition retains none from before the rows were created.
    may_have_expired: bool,
    /// The topic is compacted, and some of the partition's offsets have no record.
    may_be_compacted: bool,
    /// The earliest `published_at` of a row whose record the partition still has.
    first_mark: Option<SystemTime>,
}

impl Partition {
    pub(super) fn new(may_have_expired: bool, may_be_compacted: bool) -> Self {
        Self { may_have_expired, may_be_compacted, first_mark: None }
    }

    /// Records that the partition still has the record of a row that was marked at `published_at`.
    pub(super) fn retains(&mut self, published_at: SystemTime) {
        self.first_mark = Some(self.first_mark.map_or(published_at, |first| first.min(published_at)));
    }

    /// Retention deletes the lowest offsets first. A row that was created after a retained record's mark was sent after
    /// that record, so its own record cannot have expired. Both times come from the database's clock.
    pub(super) fn may_have_removed(&self, created_at: SystemTime) -> bool {
        self.may_be_compacted
            || (self.may_have_expired && self.first_mark.is_none_or(|mark| created_at <= mark))
    }
}
