//! The error of an attempt to apply a batch.

use telemetry::Reason;

/// The reason why a batch was not applied. The batch has had no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The transaction conflicted with another one, for example in a deadlock.
    #[error("conflict: {0}")]
    Conflict(Reason),
    /// The database or another dependency is unavailable.
    #[error("unavailable: {0}")]
    Unavailable(Reason),
    /// At least one record can never be applied.
    #[error("bad data: {0}")]
    Data(Reason),
}

impl ApplyError {
    /// The reason, whatever the kind of the error is.
    #[must_use]
    pub fn reason(&self) -> &Reason {
        let (Self::Conflict(reason) | Self::Unavailable(reason) | Self::Data(reason)) = self;
        reason
    }
}

/// Extends [`ApplyError`], whose variants are released.
#[derive(Debug, thiserror::Error)]
pub enum BatchError {
    /// The error is handled according to its kind.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The batch's only event has failed, and may heal. It waits while other keys go on.
    #[error("{reason}")]
    Event {
        /// Successes of this type show that the handler works.
        event_type: String,
        /// What the error points to.
        culprit: Culprit,
        /// The handler's error.
        reason: Reason,
    },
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
