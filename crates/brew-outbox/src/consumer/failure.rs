//! The error that a handler returns. Its kind decides whether the event is retried or becomes a dead letter.

use std::fmt::Display;

use database::internal::{
    database_error, is_event_error, is_lock_error, lets_event_wait, may_be_bad_event, sqlstate,
};
use messaging::{ApplyError, internal::Culprit};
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// An exception from PL/pgSQL, an exceeded limit, a missing row or a failed conversion. A draining consumer isolates
    /// only these.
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
        let cause = Cause::reported(&error);
        match database::failure(&error) {
            database::Failure::Conflict => Self { cause, error: ApplyError::Conflict(error.to_string()) },
            database::Failure::Unavailable if is_event_error(&error) => {
                Self { cause: Cause::EventError, ..Self::retry(error) }
            }
            database::Failure::Unavailable => Self { cause, ..Self::retry(error) },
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
            _ => Self {
                cause: database_error(&error).map_or(Cause::Other, Cause::reported),
                ..Self::retry(why)
            },
        }
    }
}

impl From<Failure> for ApplyError {
    fn from(failure: Failure) -> Self {
        failure.error
    }
}
