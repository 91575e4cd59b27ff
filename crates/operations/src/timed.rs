//! Limits the time of a read, so that one server that is down does not delay the reads of the others.

use std::time::Duration;

use crate::Error;

/// The timeout of [`read`].
pub const TIMEOUT: Duration = Duration::from_secs(8);

/// Why a figure is unknown, as a sentence for the operator.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct ReadError(pub String);

impl ReadError {
    /// `source` describes what was being read.
    pub fn of(source: &str, cause: &(impl std::error::Error + 'static)) -> Self {
        Self(format!("Cannot read {source}: {}", telemetry::chain(cause)))
    }
}

/// Runs `work`, which reads `source`, for at most [`TIMEOUT`].
pub async fn read<T, E: From<Error> + std::error::Error + 'static>(
    source: &str,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, ReadError> {
    within(TIMEOUT, work).await.map_err(|error| ReadError::of(source, &error))
}

/// Runs `work` for at most `limit`.
pub async fn within<T, E: From<Error>>(
    limit: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let timed_out = |_| Error::Unfinished(format!("no answer within {limit:?}"));
    tokio::time::timeout(limit, work).await.map_err(timed_out)?
}

/// Runs one step of a search or a listing. The error message starts with `name`.
pub(crate) async fn search<T>(name: &str, work: impl Future<Output = Result<T, Error>>) -> Result<T, String> {
    within(Duration::from_secs(15), work)
        .await
        .map_err(|error| format!("{name}: {}", telemetry::chain(&error)))
}
