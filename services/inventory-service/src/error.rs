//! The service's error type, and its conversion to consumer errors and gRPC statuses.

use events::Sku;
use messaging::consumer::ApplyError;
use sea_orm::DbErr;
use shop_service::errors::{apply_error, database_status};
use telemetry::Reason;
use tonic::Status;

use crate::domain::NotReserved;

/// An error from a use case.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("database error")]
    Database(#[from] DbErr),
    #[error("outbox error")]
    Outbox(#[from] outbox::Error),
    #[error(transparent)]
    NotReserved(#[from] NotReserved),
    /// A concurrent batch has created a reservation for one of the same orders. The caller should retry the batch.
    #[error("a concurrent batch is processing the same order")]
    Overtaken,
    /// A concurrent change to the stock has altered which orders can be reserved. The caller should retry the batch.
    #[error("the stock changed concurrently")]
    StockChanged,
    #[error("sku: `{0}` is not stocked")]
    NoSku(Sku),
    /// The idempotency key was used for a different request. Nothing was changed.
    #[error("idempotency_key: was already used for a different request")]
    KeyReused,
}

impl From<Error> for ApplyError {
    fn from(error: Error) -> Self {
        match error {
            Error::Overtaken | Error::StockChanged => Self::conflict(Reason::plain(error)),
            Error::NotReserved(_) => Self::data(Reason::plain(error)),
            other => apply_error(&other),
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        match &error {
            Error::NoSku(_) => Self::not_found(error.to_string()),
            Error::KeyReused => Self::failed_precondition(error.to_string()),
            Error::Database(source) => database_status(source),
            _ => {
                tracing::warn!(error = %database::reason(&error), "call failed");
                Self::internal("internal error")
            }
        }
    }
}
