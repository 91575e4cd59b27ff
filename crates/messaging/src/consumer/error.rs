//! The error of an attempt to apply a batch.

use std::fmt;

use telemetry::Reason;

/// The reason why a batch was not applied. The batch has had no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind}: {reason}")]
pub struct ApplyError {
    /// Determines whether the consumer retries, splits or dead-letters the batch.
    pub kind: ErrorKind,
    /// The description.
    pub reason: Reason,
    /// The trace of the first event that the attempt processed. The batch's first record may have been ignored.
    pub trace_id: Option<String>,
}

impl ApplyError {
    /// Creates an error of the kind [`ErrorKind::Conflict`].
    #[must_use]
    pub fn conflict(reason: Reason) -> Self {
        Self { kind: ErrorKind::Conflict, reason, trace_id: None }
    }

    /// Creates an error of the kind [`ErrorKind::Unavailable`].
    #[must_use]
    pub fn unavailable(reason: Reason) -> Self {
        Self { kind: ErrorKind::Unavailable, reason, trace_id: None }
    }

    /// Creates an error of the kind [`ErrorKind::Data`].
    #[must_use]
    pub fn data(reason: Reason) -> Self {
        Self { kind: ErrorKind::Data, reason, trace_id: None }
    }
}

/// The kinds of an [`ApplyError`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ErrorKind {
    /// The transaction conflicted with another one, for example in a deadlock.
    Conflict,
    /// The database or another dependency is unavailable.
    Unavailable,
    /// At least one record can never be applied.
    Data,
    /// The batch's only event has failed, and may succeed later. It waits while other keys go on.
    Event {
        /// Successes of this type show that the handler works.
        event_type: String,
        /// What the error points to.
        culprit: Culprit,
    },
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Conflict => "conflict",
            Self::Unavailable => "unavailable",
            Self::Data => "bad data",
            Self::Event { .. } => "failed event",
        })
    }
}

/// What an event's error points to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Culprit {
    /// The event may be bad. No other culprit makes a dead letter.
    Event,
    /// Another transaction holds a lock.
    Lock,
    /// Anything else, such as a missing table or a revoked grant.
    Database,
}
