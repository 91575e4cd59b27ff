//! The service's error type, and its conversion to gRPC statuses and consumer errors.

use messaging::consumer::ApplyError;
use sea_orm::DbErr;
use shop_service::errors::{apply_error, database_status};
use telemetry::Reason;
use tonic::Status;

use crate::domain::{Invalid, Refused};

/// An error from a use case.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request is invalid. Nothing was stored.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The idempotency key was used for an order with a different body. Nothing was changed.
    #[error("idempotency_key: was used for another order; use a new key for a new order")]
    KeyReused,
    /// The database may have lost orders, so a repeated request might not be recognised. Nothing was stored.
    #[error("the database is being compared with Kafka; try again with the same idempotency key")]
    RestorePending,
    /// The restore check has not passed, so the order's stored status may be outdated. Nothing was changed.
    #[error("cancellations wait until the database has been compared with Kafka; try again")]
    CancellationsWait,
    /// The order's state machine refused the input. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// There is no such order.
    #[error("order_id: there is no order `{0}`")]
    NoOrder(String),
    /// A database query failed.
    #[error("database error")]
    Database(#[from] DbErr),
    /// An outbox operation failed.
    #[error("outbox error")]
    Outbox(#[from] outbox::Error),
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        match &error {
            Error::Invalid(_) => Self::invalid_argument(text),
            Error::KeyReused | Error::Refused(_) => Self::failed_precondition(text),
            Error::NoOrder(_) => Self::not_found(text),
            Error::RestorePending | Error::CancellationsWait => Self::unavailable(text),
            Error::Database(source) | Error::Outbox(outbox::Error::Append(source)) => database_status(source),
            Error::Outbox(_) => {
                tracing::error!(error = %database::reason(&error), "internal error");
                Self::internal("internal error")
            }
        }
    }
}

impl From<Error> for ApplyError {
    fn from(error: Error) -> Self {
        match error {
            // The event names an unknown order, or has the wrong amount.
            Error::Refused(_) | Error::NoOrder(_) => {
                Self::data(Reason::quoting("the event does not fit its order", telemetry::chain(&error)))
            }
            other => apply_error(&other),
        }
    }
}
