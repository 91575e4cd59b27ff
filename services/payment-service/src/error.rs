//! The service's error type, and its conversion to consumer errors and gRPC statuses.

use brew_outbox::Failure;
use events::OrderId;
use messaging::ApplyError;
use sea_orm::DbErr;
use shop_service::internal::{apply_error, failure};
use telemetry::Reason;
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
        failure(error)
    }
}

impl From<Error> for ApplyError {
    fn from(error: Error) -> Self {
        match error {
            Error::Impossible(_) => {
                Self::Data(Reason::quoting("the event does not fit its payment", telemetry::chain(&error)))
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
