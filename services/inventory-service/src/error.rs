//! The service's error type, and its conversion to consumer errors and gRPC statuses.

use brew_outbox::Failure;
use events::Sku;
use messaging::ApplyError;
use sea_orm::DbErr;
use shop_service::internal::{apply_error, database_status, failure};
use telemetry::Reason;
use tonic::Status;

use crate::domain::NotReserved;

/// An error from a use case or from running the service.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A database query failed.
    #[error("database error")]
    Database(#[from] DbErr),
    /// An inbox operation failed.
    #[error("inbox error")]
    Inbox(#[from] inbox::Error),
    /// An outbox operation failed.
    #[error("outbox error")]
    Outbox(#[from] outbox::Error),
    /// An event confirms an order that has no reserved stock.
    #[error(transparent)]
    NotReserved(#[from] NotReserved),
    /// A concurrent batch has created a reservation for one of the same orders. The caller should retry the batch.
    #[error("a concurrent batch is processing the same order")]
    Overtaken,
    /// The SKU is not stocked.
    #[error("sku: `{0}` is not stocked")]
    NoSku(Sku),
    /// The idempotency key was used for a different request. Nothing was changed.
    #[error("idempotency_key: was already used for a different request")]
    KeyReused,
    /// The gRPC server failed.
    #[error("the gRPC server failed")]
    Server(#[from] tonic::transport::Error),
    /// gRPC reflection cannot read the service's descriptors.
    #[error("failed to set up gRPC reflection")]
    Reflection(#[from] tonic_reflection::server::Error),
    /// A port cannot be bound.
    #[error("failed to listen on the port")]
    Listen(#[from] std::io::Error),
    /// The connection pool cannot be created from the database settings.
    #[error(transparent)]
    Connect(#[from] database::Error),
    /// A Kafka operation failed.
    #[error(transparent)]
    Kafka(#[from] messaging::Error),
    /// A task of the service failed.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        failure(error)
    }
}

impl From<Error> for ApplyError {
    fn from(error: Error) -> Self {
        match error {
            Error::Overtaken => Self::Conflict(Reason::plain(error)),
            Error::NotReserved(_) => Self::Data(Reason::plain(error)),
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
