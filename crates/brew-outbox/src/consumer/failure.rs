//! The error that a handler returns. Its kind decides whether the event is retried or becomes a dead letter.

use std::{fmt::Display, panic::Location};

use database::errors::{database_error, is_lock_error, lets_event_wait, may_be_bad_event, sqlstate};
use messaging::consumer::{ApplyError, Culprit};
use sea_orm::DbErr;
use telemetry::Reason;

/// The reason why a handler did not apply an event. The `?` operator converts a database error into this type. After a
/// constraint violation or invalid data, the event becomes a dead letter. After any other database error, the event is
/// retried, unless the consumer [isolates](super::Consumer::isolate_failures) that error.
///
/// `Display` and the consumer's log omit any text that can quote the event. [`Self::text`] and the dead letter have it.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct Failure {
    pub(super) error: ApplyError,
    /// `None` if no single event can be at fault, as after a lost connection. Isolation then does not apply.
    pub(super) culprit: Option<Culprit>,
}

/// Classifies a handler's database error, for both a running and a draining consumer.
fn culprit_of(error: &DbErr) -> Option<Culprit> {
    if !lets_event_wait(error) {
        None
    } else if is_lock_error(error) {
        Some(Culprit::Lock)
    } else if may_be_bad_event(error) {
        Some(Culprit::Event)
    } else {
        Some(Culprit::Database)
    }
}

impl Failure {
    /// Creates a failure after which the event is retried indefinitely, with pauses of up to five seconds. Later events
    /// wait until it has been applied. The consumer logs the caller's file and line, but not `why`.
    #[track_caller]
    pub fn retry(why: impl Display) -> Self {
        ApplyError::unavailable(Reason::quoting(format!("Failure::retry at {}", Location::caller()), why))
            .into()
    }

    /// Creates a failure that sends the event to the dead-letter topic, with `why` as the reason.
    #[track_caller]
    pub fn dead_letter(why: impl Display) -> Self {
        ApplyError::data(Reason::quoting(format!("Failure::dead_letter at {}", Location::caller()), why))
            .into()
    }

    /// The full description, which can quote the event.
    #[must_use]
    pub fn text(&self) -> &str {
        self.error.reason.text()
    }

    /// Like [`Self::retry`], for the consumer's own texts, which quote no event.
    pub(super) fn unavailable(why: impl Display) -> Self {
        ApplyError::unavailable(Reason::plain(why)).into()
    }

    /// Converts the error of a statement that the consumer runs for itself. No handler's event is to blame for it.
    pub(super) fn of_own_statement(error: DbErr) -> Self {
        Self { culprit: None, ..error.into() }
    }
}

impl From<ApplyError> for Failure {
    fn from(error: ApplyError) -> Self {
        Self { error, culprit: None }
    }
}

impl From<DbErr> for Failure {
    fn from(error: DbErr) -> Self {
        if sqlstate(&error).as_deref() == Some("25P02") {
            let reason = Reason::plain("the handler ignored a database error, which aborted its transaction");
            return ApplyError::data(reason).into();
        }

        let reason = database::reason(&error);
        let (error, culprit) = match database::failure(&error) {
            database::Failure::Conflict => (ApplyError::conflict(reason), culprit_of(&error)),
            database::Failure::Unavailable => (ApplyError::unavailable(reason), culprit_of(&error)),
            database::Failure::Data => (ApplyError::data(reason), Some(Culprit::Event)),
        };
        Self { error, culprit }
    }
}

impl From<inbox::Error> for Failure {
    fn from(error: inbox::Error) -> Self {
        match error {
            inbox::Error::Accept(source) | inbox::Error::Waits(source) => Self::of_own_statement(source),
            other => ApplyError::unavailable(database::reason(&other)).into(),
        }
    }
}

impl From<crate::Error> for Failure {
    fn from(error: crate::Error) -> Self {
        let reason = database::reason(&error);
        match error {
            crate::Error::Json(_) => ApplyError::data(Reason::quoting(&error, reason.text())).into(),
            crate::Error::FollowUpIsNotJson => ApplyError::data(reason).into(),
            _ => Self {
                culprit: database_error(&error).and_then(culprit_of),
                error: ApplyError::unavailable(reason),
            },
        }
    }
}

impl From<Failure> for ApplyError {
    fn from(failure: Failure) -> Self {
        failure.error
    }
}
