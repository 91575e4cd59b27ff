//! The error that a handler returns. Its kind decides whether the event is retried or becomes a dead letter.

use std::{fmt::Display, panic::Location};

use database::internal::{
    database_error, is_event_error, is_lock_error, lets_event_wait, may_be_bad_event, sqlstate,
};
use messaging::{ApplyError, internal::Culprit};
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
    pub(super) cause: Cause,
}

/// Decides whether a consumer that isolates failures lets the event wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// An exception from PL/pgSQL, an exceeded limit, a missing row or a failed conversion. A draining consumer
    /// isolates only these.
    EventError,
    /// Postgres has refused the handler's data, with SQLSTATE class 22, 23 or 44.
    InvalidData,
    /// Any other error that Postgres has reported for the handler, unless the server is at fault.
    Reported(Culprit),
    Other,
}

impl Cause {
    fn reported(error: &DbErr) -> Self {
        if !lets_event_wait(error) {
            Self::Other
        } else if is_lock_error(error) {
            Self::Reported(Culprit::Lock)
        } else if may_be_bad_event(error) {
            Self::Reported(Culprit::Event)
        } else {
            Self::Reported(Culprit::Database)
        }
    }
}

impl Failure {
    /// Creates a failure after which the event is retried indefinitely, with pauses of up to five seconds. Later events
    /// wait until it has been applied. The log names the caller's file and line, but not `why`.
    #[track_caller]
    pub fn retry(why: impl Display) -> Self {
        ApplyError::Unavailable(Reason::quoting(format!("Failure::retry at {}", Location::caller()), why))
            .into()
    }

    /// Creates a failure that sends the event to the dead-letter topic, with `why` as the reason.
    #[track_caller]
    pub fn dead_letter(why: impl Display) -> Self {
        ApplyError::Data(Reason::quoting(format!("Failure::dead_letter at {}", Location::caller()), why))
            .into()
    }

    /// The full description, which can quote the event.
    #[must_use]
    pub fn text(&self) -> &str {
        self.error.reason().text()
    }

    /// Like [`Self::retry`], for the consumer's own texts, which quote no event.
    pub(super) fn unavailable(why: impl Display) -> Self {
        ApplyError::Unavailable(Reason::plain(why)).into()
    }

    /// Converts the error of a statement that the consumer runs for itself. No handler's event is to blame for it.
    pub(super) fn of_own_statement(error: DbErr) -> Self {
        Self { cause: Cause::Other, ..error.into() }
    }
}

impl From<ApplyError> for Failure {
    fn from(error: ApplyError) -> Self {
        Self { error, cause: Cause::Other }
    }
}

impl From<DbErr> for Failure {
    fn from(error: DbErr) -> Self {
        if sqlstate(&error).as_deref() == Some("25P02") {
            let reason = Reason::plain("the handler ignored a database error, which aborted its transaction");
            return ApplyError::Data(reason).into();
        }

        let cause = Cause::reported(&error);
        let reason = database::reason(&error);
        match database::failure(&error) {
            database::Failure::Conflict => Self { cause, error: ApplyError::Conflict(reason) },
            database::Failure::Unavailable if is_event_error(&error) => {
                Self { cause: Cause::EventError, error: ApplyError::Unavailable(reason) }
            }
            database::Failure::Unavailable => Self { cause, error: ApplyError::Unavailable(reason) },
            database::Failure::Data => Self { cause: Cause::InvalidData, error: ApplyError::Data(reason) },
        }
    }
}

impl From<inbox::Error> for Failure {
    fn from(error: inbox::Error) -> Self {
        match error {
            inbox::Error::Accept(source) | inbox::Error::Waits(source) => Self::of_own_statement(source),
            other => ApplyError::Unavailable(database::reason(&other)).into(),
        }
    }
}

impl From<crate::Error> for Failure {
    fn from(error: crate::Error) -> Self {
        let reason = database::reason(&error);
        match error {
            crate::Error::Json(_) => ApplyError::Data(Reason::quoting(&error, reason.text())).into(),
            crate::Error::FollowUpIsNotJson => ApplyError::Data(reason).into(),
            _ => Self {
                cause: database_error(&error).map_or(Cause::Other, Cause::reported),
                error: ApplyError::Unavailable(reason),
            },
        }
    }
}

impl From<Failure> for ApplyError {
    fn from(failure: Failure) -> Self {
        failure.error
    }
}
