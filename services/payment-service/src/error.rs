//! The service's error type, and its conversion to consumer errors and gRPC statuses.

use events::OrderId;
use messaging::consumer::ApplyError;
use sea_orm::DbErr;
use shop_service::errors::apply_error;
use telemetry::Reason;
use tonic::Status;

use crate::domain::Impossible;

/// An error from a use case.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A database query failed.
    #[error("database error")]
    Database(#[from] DbErr),
    /// An outbox operation failed.
    #[error("outbox error")]
    Outbox(#[from] outbox::Error),
    /// An event or a provider response is invalid for the payment.
    #[error(transparent)]
    Impossible(#[from] Impossible),
    /// There is no such payment.
    #[error("order_id: there is no payment for `{0}`")]
    NoPayment(OrderId),
}

impl From<Error> for ApplyError {
    fn from(error: Error) -> Self {
        match error {
            Error::Impossible(_) => {
                Self::data(Reason::quoting("the event does not fit its payment", telemetry::chain(&error)))
            }
            other => apply_error(&other),
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        if let Error::NoPayment(_) = error {
            return Self::not_found(error.to_string());
        }
        tracing::warn!(error = %database::reason(&error), "call failed");
        match error {
            Error::Database(_) => Self::unavailable("the database is unavailable; try again"),
            _ => Self::internal("internal error"),
        }
    }
}
