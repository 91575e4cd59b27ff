//! What a replay has found.

use std::{iter::Sum, time::SystemTime};

/// The events of the range. An event counts once, however many copies it has.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// The events that the consumer applies again.
    pub replayed: u64,
    /// The events of other keys, from after `--until`, or of an ignored type.
    pub unselected: u64,
    /// The events that an operator has discarded.
    pub discarded: u64,
    /// The events that were first published or applied before the range.
    pub earlier: u64,
    /// The selected events that the consumer has not reached yet.
    pub not_applied: u64,
    /// The selected events that the consumer has passed, but whose ids the inbox lacks.
    pub unrecorded: u64,
    /// The records that have no id, and were not discarded.
    pub without_id: u64,
    /// The selected events from before the range that the consumer applied after `--since`. They are not replayed.
    pub applied_late: u64,
}

impl Sum for Counts {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            replayed: sum.replayed + one.replayed,
            unselected: sum.unselected + one.unselected,
            discarded: sum.discarded + one.discarded,
            earlier: sum.earlier + one.earlier,
            not_applied: sum.not_applied + one.not_applied,
            unrecorded: sum.unrecorded + one.unrecorded,
            without_id: sum.without_id + one.without_id,
            applied_late: sum.applied_late + one.applied_late,
        })
    }
}

/// The result of a replay or of its dry run.
pub struct Report {
    /// The events of all selected topics.
    pub counts: Counts,
    /// The `--since` that would include the events of [`Counts::applied_late`], if Kafka still has them.
    pub earlier_since: Option<SystemTime>,
    /// The consumer's group.
    pub group: String,
    /// The topics that the group reads again. A topic without a replayed event keeps its offsets.
    pub topics: Vec<String>,
    /// Whether the consumer is a receiver, which a replay leaves paused.
    pub is_paused: bool,
    /// Why the replay would be refused. Only a dry run has any.
    pub objections: Vec<String>,
}
