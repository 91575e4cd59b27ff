//! The error that a handler returns. Its kind decides whether the event is retried or becomes a dead letter.

use std::fmt::Display;

use database::internal::{is_event_error, sqlstate};
use messaging::ApplyError;
use sea_orm::DbErr;

/// The reason why a handler did not apply an event. The `?` operator converts a database error into this type. After a
/// constraint violation or invalid data, the event becomes a dead letter. After any other database error, the event is
/// retried, unless the consumer [isolates](super::Consumer::isolate_failures) that error.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct Failure {
    pub(super) error: ApplyError,
    pub(super) cause: Cause,
}

/// Decides whether a consumer that isolates failures lets the event wait.
#[derive(Debug, Clone, Copy)]
pub(super) enum Cause {
    /// One of the handler's errors that [`super::Consumer::isolate_failures`] lists.
    ListedError,
    /// Postgres has refused the handler's data, with SQLSTATE class 22 or 23.
    InvalidData,
    Other,
}

impl Failure {
    /// Creates a failure after which the event is retried indefinitely, with pauses of up to five seconds. Later events
    /// wait until it has been applied.
    pub fn retry(why: impl Display) -> Self {
        ApplyError::Unavailable(why.to_string()).into()
    }

    /// Creates a failure that sends the event to the dead-letter topic, with `why` as the reason.
    pub fn dead_letter(why: impl Display) -> Self {
        ApplyError::Data(why.to_string()).into()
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
            return Self::dead_letter("the handler ignored a database error, which aborted its transaction");
        }
        match database::failure(&error) {
            database::Failure::Conflict => ApplyError::Conflict(error.to_string()).into(),
            database::Failure::Unavailable if is_event_error(&error) => {
                Self { cause: Cause::ListedError, ..Self::retry(error) }
            }
            database::Failure::Unavailable => Self::retry(error),
            database::Failure::Data => Self { cause: Cause::InvalidData, ..Self::dead_letter(error) },
        }
    }
}

impl From<inbox::Error> for Failure {
    fn from(error: inbox::Error) -> Self {
        match error {
            inbox::Error::Accept(source) | inbox::Error::Waits(source) => Self::of_own_statement(source),
            other => Self::retry(telemetry::chain(&other)),
        }
    }
}

impl From<crate::Error> for Failure {
    fn from(error: crate::Error) -> Self {
        let why = telemetry::chain(&error);
        match error {
            crate::Error::Json(_) | crate::Error::FollowUpIsNotJson => Self::dead_letter(why),
            _ => Self::retry(why),
        }
    }
}

impl From<Failure> for ApplyError {
    fn from(failure: Failure) -> Self {
        failure.error
    }
}
