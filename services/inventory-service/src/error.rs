//! The service's error type, and its conversion to consumer errors and gRPC statuses.

use brew_outbox::Failure;
use events::Sku;
use messaging::ApplyError;
use sea_orm::DbErr;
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
        match error {
            Error::Database(source) => source.into(),
            other => ApplyError::from(other).into(),
        }
    }
}

impl From<Error> for ApplyError {
    fn from(error: Error) -> Self {
        let text = telemetry::chain(&error);
        match error {
            Error::Database(source)
            | Error::Inbox(inbox::Error::Accept(source) | inbox::Error::Waits(source))
            | Error::Outbox(outbox::Error::Append(source))
            | Error::Connect(database::Error::Database(source)) => match database::failure(&source) {
                database::Failure::Conflict => Self::Conflict(text),
                database::Failure::Unavailable => Self::Unavailable(text),
                database::Failure::Data => Self::Data(text),
            },
            Error::Overtaken => Self::Conflict(text),
            Error::NotReserved(_) => Self::Data(text),
            // Report an oversized or invalid outbox event as a data error, because a retry cannot fix it.
            Error::Outbox(outbox::Error::TooLarge { .. } | outbox::Error::Invalid { .. }) => Self::Data(text),
            Error::Outbox(_)
            | Error::Connect(database::Error::NoSchema { .. } | database::Error::Url)
            | Error::Inbox(_)
            | Error::Kafka(_)
            | Error::Runtime(_)
            | Error::NoSku(_)
            | Error::KeyReused
            | Error::Server(_)
            | Error::Reflection(_)
            | Error::Listen(_) => Self::Unavailable(text),
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        match &error {
            Error::NoSku(_) => return Self::not_found(error.to_string()),
            Error::KeyReused => return Self::failed_precondition(error.to_string()),
            _ => tracing::warn!(error = telemetry::chain(&error), "call failed"),
        }
        match &error {
            Error::Database(source) => match database::failure(source) {
                database::Failure::Conflict => Self::aborted("conflict with a concurrent request; try again"),
                database::Failure::Unavailable => Self::unavailable("the database is unavailable; try again"),
                database::Failure::Data => Self::internal("internal error"),
            },
            _ => Self::internal("internal error"),
        }
    }
}
