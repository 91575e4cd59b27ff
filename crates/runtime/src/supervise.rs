//! Supervises a group of tasks. The first failure stops all of them, and no task outlives the grace period.

use std::{net::SocketAddr, time::Duration};

use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

/// The reason for an abnormal exit or a failed health check.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum Error {
    /// A task returned an error.
    #[error("{name} failed")]
    Failed { name: &'static str, source: Box<dyn std::error::Error + Send + Sync> },
    /// A task panicked, which indicates a bug.
    #[error("a task panicked")]
    Panicked(#[from] JoinError),
    /// Some tasks did not finish within the grace period.
    #[error("{left} task(s) did not drain within {grace_ms} ms")]
    Undrained { left: usize, grace_ms: u128 },
    /// The admin port did not respond.
    #[error("no response from {address}")]
    NoAnswer { address: SocketAddr, source: reqwest::Error },
    /// The service is not ready. The text lists the parts of the service that are not ready, such as its database.
    #[error("not ready: {0}")]
    NotReady(String),
}

type TaskExit = (&'static str, Result<(), Box<dyn std::error::Error + Send + Sync>>);

/// A set of tasks that share one shutdown token.
pub struct Supervisor {
    shutdown: CancellationToken,
    tasks: JoinSet<TaskExit>,
}

impl Supervisor {
    /// Creates a supervisor without tasks. Every task that is spawned on it must end when `shutdown` is cancelled.
    #[must_use]
    pub fn new(shutdown: CancellationToken) -> Self {
        Self { shutdown, tasks: JoinSet::new() }
    }

    /// Starts a task. If it returns `Ok` early, the other tasks keep running.
    pub fn spawn<E>(&mut self, name: &'static str, task: impl Future<Output = Result<(), E>> + Send + 'static)
    where
        E: std::error::Error + Send + Sync + 'static,
    {
        self.tasks.spawn(async move { (name, task.await.map_err(Into::into)) });
    }

    /// Waits until all tasks have ended. The first failure cancels the shutdown token. Once a failure or a signal has
    /// cancelled the token, the tasks have `grace` to finish before they are aborted.
    ///
    /// # Errors
    /// Returns the first task failure, or [`Error::Undrained`] if no task failed but some had to be aborted.
    pub async fn run(mut self, grace: Duration) -> Result<(), Error> {
        let mut first_error = None;
        loop {
            tokio::select! {
                exit = self.tasks.join_next() => match exit {
                    None => return first_error.map_or(Ok(()), Err),
                    Some(exit) => record_exit(exit, &mut first_error),
                },
                () = self.shutdown.cancelled() => break,
            }
            if first_error.is_some() {
                self.shutdown.cancel();
            }
        }
        let drain = async {
            while let Some(exit) = self.tasks.join_next().await {
                record_exit(exit, &mut first_error);
            }
        };
        let drained = tokio::time::timeout(grace, drain).await;
        match (first_error, drained) {
            (Some(error), _) => Err(error),
            (None, Ok(())) => Ok(()),
            (None, Err(_)) => Err(Error::Undrained { left: self.tasks.len(), grace_ms: grace.as_millis() }),
        }
    }
}

fn record_exit(exit: Result<TaskExit, JoinError>, first_error: &mut Option<Error>) {
    let error = match exit {
        Ok((name, Ok(()))) => {
            tracing::debug!(name, "task ended");
            return;
        }
        Ok((name, Err(source))) => Error::Failed { name, source },
        Err(panicked) => Error::Panicked(panicked),
    };
    first_error.get_or_insert(error);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("broken")]
    struct Broken;

    /// The supervisor also returns the failed task's error.
    #[tokio::test]
    async fn supervisor_stops_all_tasks_when_one_fails() {
        let token = CancellationToken::new();
        let mut tasks = Supervisor::new(token.clone());
        let waiting = token.clone();
        tasks.spawn("waits", async move {
            waiting.cancelled().await;
            Ok::<(), Broken>(())
        });
        tasks.spawn("fails", async { Err(Broken) });
        let error = tasks.run(Duration::from_secs(5)).await.unwrap_err();
        assert!(matches!(error, Error::Failed { name: "fails", .. }));
        assert!(token.is_cancelled());
    }

    #[tokio::test]
    async fn supervisor_returns_an_error_if_a_task_panics() {
        let mut tasks = Supervisor::new(CancellationToken::new());
        tasks.spawn("panics", async {
            assert!(std::env::args().count() == usize::MAX, "on purpose");
            Ok::<(), Broken>(())
        });
        assert!(matches!(tasks.run(Duration::from_secs(5)).await, Err(Error::Panicked(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn supervisor_returns_an_error_if_a_task_outlasts_the_shutdown_grace_period() {
        let token = CancellationToken::new();
        let mut tasks = Supervisor::new(token.clone());
        tasks.spawn("hangs", std::future::pending::<Result<(), Broken>>());
        token.cancel();
        let exit = tasks.run(Duration::from_secs(5)).await;
        assert!(matches!(exit, Err(Error::Undrained { left: 1, .. })));
    }
}
