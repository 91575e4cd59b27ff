//! The service's error type, and its conversion to consumer errors and gRPC statuses.

use brew_outbox::Failure;
use events::OrderId;
use messaging::ApplyError;
use sea_orm::DbErr;
use tonic::Status;

use crate::domain::Impossible;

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
    /// An event or a provider response is invalid for the payment.
    #[error(transparent)]
    Impossible(#[from] Impossible),
    /// There is no such payment.
    #[error("order_id: there is no payment for `{0}`")]
    NoPayment(OrderId),
    /// The connection pool cannot be created from the database settings.
    #[error(transparent)]
    Connect(#[from] database::Error),
    /// The HTTP client for the payment provider cannot be created.
    #[error("failed to create the payment gateway client")]
    Gateway(#[from] reqwest::Error),
    /// A Kafka operation failed.
    #[error(transparent)]
    Kafka(#[from] messaging::Error),
    /// A task of the service failed.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// The gRPC server failed.
    #[error("the gRPC server failed")]
    Server(#[from] tonic::transport::Error),
    /// gRPC reflection cannot read the service's descriptors.
    #[error("failed to set up gRPC reflection")]
    Reflection(#[from] tonic_reflection::server::Error),
    /// A port cannot be bound.
    #[error("failed to listen on the port")]
    Listen(#[from] std::io::Error),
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
            | Error::Outbox(outbox::Error::Append(source)) => match database::failure(&source) {
                database::Failure::Conflict => Self::Conflict(text),
                database::Failure::Unavailable => Self::Unavailable(text),
                database::Failure::Data => Self::Data(text),
            },
            Error::Impossible(_) => Self::Data(text),
            // Report an oversized or invalid outbox event as a data error, because a retry cannot fix it.
            Error::Outbox(outbox::Error::TooLarge { .. } | outbox::Error::Invalid { .. }) => Self::Data(text),
            Error::Outbox(_)
            | Error::Inbox(_)
            | Error::NoPayment(_)
            | Error::Connect(_)
            | Error::Gateway(_)
            | Error::Kafka(_)
            | Error::Runtime(_)
            | Error::Server(_)
            | Error::Reflection(_)
            | Error::Listen(_) => Self::Unavailable(text),
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        if let Error::NoPayment(_) = error {
            return Self::not_found(error.to_string());
        }
        tracing::warn!(error = telemetry::chain(&error), "call failed");
        match error {
            Error::Database(_) => Self::unavailable("the database is unavailable; try again"),
            _ => Self::internal("internal error"),
        }
    }
}
