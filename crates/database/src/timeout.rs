//! The time limit of background tasks.

use std::time::Duration;

use sea_orm::{ConnAcquireErr, DbErr};

pub(crate) const TIMED_OUT: DbErr = DbErr::ConnectionAcquire(ConnAcquireErr::Timeout);

/// How long [`with_timeout`] lets a background task's database operation run. The operation is expected to take this
/// long only if the server has stopped responding.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `work` with a timeout of one minute. `work` should be at most one transaction.
///
/// Use this in background tasks, which have no caller to cancel them. Without a timeout, such a task could hang on an
/// unreachable server, because the driver's sockets have no TCP keepalive.
///
/// # Errors
/// Returns the error of `work`, or a timeout error. After a timeout, the outcome of a commit in progress is unknown.
pub async fn with_timeout<T, E: From<DbErr>>(work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    tokio::time::timeout(BACKGROUND_TIMEOUT, work).await.map_err(|_| TIMED_OUT)?
}
