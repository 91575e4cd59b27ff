//! Decides whether Kafka may have removed a row's record.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The signs that retention or compaction has removed records from one Kafka partition.
pub(super) struct Partition {
    /// True if retention may have deleted the records of some of the rows being checked. This requires two things:
    /// Kafka has deleted records from the topic, and this partition has no record left that predates those rows.
    may_have_expired: bool,
    /// True if the topic is compacted and some of this partition's offsets have no record.
    may_be_compacted: bool,
    /// The topic's retention cannot have deleted a record that was published after this time.
    retained_since: SystemTime,
    /// The earliest `published_at` among the rows whose records are still in this partition.
    first_mark: Option<SystemTime>,
}

impl Partition {
    pub(super) fn new(may_have_expired: bool, may_be_compacted: bool, min_retention: Duration) -> Self {
        // The margin allows for the difference between the clocks, and for the time from a send to its mark.
        let retained_since = SystemTime::now().checked_sub(min_retention / 10 * 9).unwrap_or(UNIX_EPOCH);
        Self { may_have_expired, may_be_compacted, retained_since, first_mark: None }
    }

    /// Whether Kafka must still have a record of a row with these times.
    pub(super) fn must_have(&self, created_at: SystemTime, published_at: SystemTime) -> bool {
        !self.may_have_removed(created_at) || !self.may_be_compacted && published_at > self.retained_since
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
