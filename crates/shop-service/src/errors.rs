//! Classifies the errors that the three services have in common.

use std::{error::Error, iter::successors};

use database::errors::database_error;
use messaging::consumer::ApplyError;
use sea_orm::DbErr;
use tonic::Status;

/// Classifies an error that the service has no rule of its own for. An unknown error is retried.
pub fn apply_error(error: &(dyn Error + 'static)) -> ApplyError {
    let reason = database::reason(error);
    let is_invalid_event = successors(Some(error), |error| (*error).source()).any(|error| {
        matches!(error.downcast_ref(), Some(outbox::Error::TooLarge { .. } | outbox::Error::Invalid { .. }))
    });

    match database_error(error).map(database::failure) {
        Some(database::Failure::Conflict) => ApplyError::conflict(reason),
        Some(database::Failure::Data) => ApplyError::data(reason),
        None if is_invalid_event => ApplyError::data(reason),
        Some(database::Failure::Unavailable) | None => ApplyError::unavailable(reason),
    }
}

/// Tells a gRPC client whether to retry, without exposing details of the database.
pub fn database_status(error: &DbErr) -> Status {
    match database::failure(error) {
        database::Failure::Conflict => Status::aborted("conflict with a concurrent request; try again"),
        database::Failure::Unavailable => {
            tracing::warn!(error = %database::reason(error), "database unavailable");
            Status::unavailable(
                "the database is unavailable or busy, and the outcome is unknown; try again with the same \
                 idempotency key",
            )
        }
        database::Failure::Data => {
            tracing::error!(
                error = %database::reason(error),
                "the database rejected data that passed the service's validation"
            );
            Status::internal("internal error")
        }
    }
}
