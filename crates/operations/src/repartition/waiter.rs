//! Polls for a condition, and reports what it waits for.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::{Error, Result};

/// A shorter wait is not reported.
const QUIET_TIME: Duration = Duration::from_secs(1);
const MIN_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The result of one poll.
pub(super) enum Poll<T> {
    Ready(T),
    /// Completes the words "waiting for".
    Pending(String),
}

pub(super) struct Waiter<'a> {
    progress: &'a dyn Fn(&str),
    /// Ends every wait with an error.
    pub(super) interrupt: CancellationToken,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(progress: &'a dyn Fn(&str)) -> Self {
        Self { progress, interrupt: CancellationToken::new() }
    }

    pub(super) fn report(&self, text: &str) {
        (self.progress)(text);
    }

    /// Calls `poll` every `interval` until it is ready, for at most `limit`. An error from Kafka is retried, because
    /// leaders and coordinators move.
    pub(super) async fn until<T>(
        &self,
        limit: Duration,
        interval: Duration,
        mut poll: impl AsyncFnMut() -> Result<Poll<T>>,
    ) -> Result<T> {
        let mut next_report = Instant::now() + QUIET_TIME;
        let mut awaited = "Kafka".to_owned();
        let mut reported = String::new();

        let polls = async {
            loop {
                awaited = match poll().await {
                    Ok(Poll::Ready(value)) => return Ok(value),
                    Ok(Poll::Pending(awaited)) => awaited,
                    Err(error) if is_transient(&error) => format!("Kafka ({})", telemetry::chain(&error)),
                    Err(error) => return Err(error),
                };
                if awaited != reported && Instant::now() >= next_report {
                    self.report(&format!("waiting for {awaited}"));
                    reported.clone_from(&awaited);
                    next_report = Instant::now() + MIN_REPORT_INTERVAL;
                }
                sleep(interval).await;
            }
        };
        let result = self.unless_interrupted(timeout(limit, polls)).await?;
        result
            .map_err(|_| Error::Unfinished(format!("timed out after {limit:?} of waiting for {awaited}")))?
    }

    pub(super) async fn unless_interrupted<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        self.interrupt.run_until_cancelled(work).await.ok_or_else(interrupted)
    }
}

pub(super) fn interrupted() -> Error {
    Error::Unfinished("interrupted".to_owned())
}

fn is_transient(error: &Error) -> bool {
    match error {
        Error::Kafka(error) => !error.is_denial(),
        Error::Step(_, cause) => is_transient(cause),
        _ => false,
    }
}
