//! Adapters and former names, so that code written against earlier releases still compiles.

use std::{sync::Arc, time::Duration};

use runtime::Health;
use tokio_util::sync::CancellationToken;

use crate::{
    Config, Error, Mode, Observer, Options, RecordFormat, Report, Setup, SharedOptions, Source, Target, Turn,
    TurnError, UpkeepOptions, Wake, polling::Polling, publish, run_all, shared::Database,
};

/// Publishes an outbox until `shutdown` is cancelled, or until the outbox is drained in [`Mode::UntilDrained`]. At
/// shutdown, the relay finishes its current batch before it returns. Failures are logged and retried, with a backoff
/// that grows from 50 ms to 5 s.
///
/// This does not maintain the outbox's partitions. Run [`upkeep`](crate::upkeep) as a separate task for that.
///
/// # Errors
/// Returns an error if the options are invalid or a worker panics. The options are checked before connecting.
pub async fn run(setup: Setup, shutdown: CancellationToken) -> Result<Report, Error> {
    run_with_format(setup, RecordFormat::Brew, shutdown).await
}

/// Publishes an outbox as [`run`] does, with the headers that `format` selects.
///
/// # Errors
/// Returns the same errors as [`run`].
pub async fn run_with_format(
    setup: Setup,
    format: RecordFormat,
    shutdown: CancellationToken,
) -> Result<Report, Error> {
    let upkeep = UpkeepOptions { enabled: false, ..UpkeepOptions::default() };
    run_all(vec![setup], SharedOptions { format, upkeep, ..SharedOptions::default() }, shutdown).await
}

impl Target {
    #[doc(hidden)]
    #[deprecated(note = "use `probe`")]
    pub async fn ask(&self, timeout: Duration) -> Result<(), messaging::Error> {
        self.probe(timeout).await
    }
}
