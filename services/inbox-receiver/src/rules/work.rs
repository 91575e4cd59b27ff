//! The work that the rules hand to their caller, and the results that they take back.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::Arc,
    time::SystemTime,
};

use uuid::Uuid;

use super::retry::{History, Priority, Schedule};
use crate::event::{Event, Partition};

pub(super) type QueueId = u64;

/// Names a key queue's first event while the caller works on it.
pub(crate) struct Ticket {
    pub(super) queue: QueueId,
    pub(crate) event: Arc<Event>,
    /// Whether the event was second in its key queue. Its check counts only if the first event turns out to be applied.
    pub(super) is_successor: bool,
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Open,
    Applied,
    /// The event has an unsettled predecessor, or it comes from Kafka and its position is stored already.
    Held,
}

/// The share of the concurrency that a request uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slot {
    Ordinary,
    /// Takes the newest retry among those with the fewest attempts, because a first retry usually succeeds.
    Newest,
    /// Takes the longest overdue retry of the highest priority.
    Overdue,
    /// Like `Overdue`, but takes no event that has timed out, because that may keep the slot for long.
    Borrowed,
}

pub(crate) struct Request {
    /// There is always one.
    pub(crate) tickets: Vec<Ticket>,
    pub(super) slot: Slot,
    /// Whether the events come from a failed batch.
    pub(super) is_split: bool,
    pub(super) is_probe: bool,
}

pub(crate) struct DeadLetter {
    pub(crate) ticket: Ticket,
    pub(crate) reason: String,
}

/// A part of the memory for waiting events. Each has its own limit, so that none can keep another's events out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Share {
    /// The longest overdue events of a priority.
    Overdue(Priority),
    /// The events of a priority whose first retry has just become due.
    FirstRetries(Priority),
}

impl Share {
    /// In the order of loading.
    pub(crate) const ALL: [Self; 6] = [
        Self::FirstRetries(Priority::Retry),
        Self::FirstRetries(Priority::TimedOut),
        Self::Overdue(Priority::Requested),
        Self::Overdue(Priority::Ordinary),
        Self::Overdue(Priority::Retry),
        Self::Overdue(Priority::TimedOut),
    ];

    pub(crate) fn priority(self) -> Priority {
        let (Self::Overdue(priority) | Self::FirstRetries(priority)) = self;
        priority
    }
}

/// A due waiting event, and some of its successors.
pub(crate) struct Run {
    pub(crate) partition: Partition,
    pub(crate) share: Share,
    pub(crate) due_at: SystemTime,
    pub(crate) history: History,
    pub(crate) events: VecDeque<Arc<Event>>,
}

/// The writes of one transaction.
#[derive(Default)]
pub(crate) struct Changes {
    pub(crate) offsets: BTreeMap<Partition, Range<i64>>,
    /// The ids that the offsets pass. Each must be in the inbox or belong to a waiting event.
    pub(crate) passed: Vec<Uuid>,
    pub(crate) waiting: Vec<Waiting>,
    /// The waiting events to delete. Their ids must be in the inbox.
    pub(crate) applied: Vec<Arc<Event>>,
}

pub(crate) struct Waiting {
    pub(crate) event: Arc<Event>,
    pub(crate) history: History,
    pub(crate) schedule: Schedule,
    pub(crate) holds_key: bool,
}

/// Counts events for the metrics.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) applied: u64,
    pub(crate) duplicates: u64,
    pub(crate) held: u64,
}
