//! An event as it enters [`accept`](crate::accept), and the result for it.

use events::{Envelope, Place};

use crate::reasons::BLOCKED_REASON;

/// An event that the consumer has received.
#[derive(Debug, Clone, Copy)]
pub struct Arrival<'a> {
    /// The event's envelope.
    pub envelope: &'a Envelope,
    /// The position at which the record was first published. If it is `None`, dead letters never block the event.
    pub first_place: Option<&'a Place>,
    /// The position that the record's first redrive has named, in the topic and partition of `first_place`. The two
    /// can differ after the topic was recreated.
    pub redriven_from: Option<&'a Place>,
    /// See [`Rank::partition_count`](crate::holds::Rank::partition_count).
    pub partition_count: i32,
}

impl<'a> Arrival<'a> {
    /// Describes an event whose original position is `first_place`. If `can_be_blocked` is true, an earlier dead letter
    /// of the same aggregate blocks the event.
    #[must_use]
    pub fn new(envelope: &'a Envelope, first_place: &'a Place, can_be_blocked: bool) -> Self {
        Self {
            envelope,
            first_place: can_be_blocked.then_some(first_place),
            redriven_from: None,
            partition_count: 0,
        }
    }
}

/// The result of [`accept`](crate::accept) for one event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Accepted {
    /// The event is new. The caller must apply it in the same transaction.
    New,
    /// The event is a duplicate. The caller must skip it.
    Known,
    /// An earlier dead letter blocks the event. The caller must dead-letter it too.
    Waits(Blocker),
}

impl Accepted {
    /// Returns `Some(true)` for a new event, `Some(false)` for a duplicate and `None` for a blocked event.
    #[must_use]
    pub fn is_new(&self) -> Option<bool> {
        match self {
            Self::New => Some(true),
            Self::Known => Some(false),
            Self::Waits(_) => None,
        }
    }

    /// The reason to write into a blocked event's dead letter, or `None` if the event is not blocked.
    #[must_use]
    pub fn blocked_reason(&self) -> Option<String> {
        let Self::Waits(blocker) = self else { return None };
        let outbox_id = blocker.outbox_id.map(|id| format!("outbox-id {id}, ")).unwrap_or_default();
        Some(format!("{BLOCKED_REASON} {outbox_id}{}", blocker.place))
    }
}

/// The dead letter that blocks a record. It is the earliest dead letter of the record's aggregate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    /// The position at which the dead-lettered record was first published.
    pub place: Place,
    /// The outbox id of the dead-lettered record, if it had one.
    pub outbox_id: Option<i64>,
}
