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

/// A polling worker that the caller drives one iteration at a time.
pub struct Worker(publish::Worker<Polling>);

impl Worker {
    /// Creates a worker without connecting. It connects to Postgres and Kafka when it first needs them.
    #[must_use]
    pub fn new(source: Source, target: Target, options: Options, observer: Option<Observer>) -> Self {
        let database = Arc::new(Database::new(&source.name, false, 1));
        let (mode, health, wake) = (Mode::Forever, Health::default(), Wake::default());
        let setup = Setup { source, target, options, observer, mode, health, wake };
        let setup = Config::new(setup, &SharedOptions::default(), database);
        let strategy = Polling::single(&setup);
        Self(publish::Worker::new(setup, strategy))
    }

    /// Publishes one batch. If the future is cancelled, its records may be sent again.
    ///
    /// # Errors
    /// Returns a [`TurnError`] if the iteration fails. The next call reconnects if necessary.
    pub async fn drain_once(&mut self) -> Result<Turn, TurnError> {
        self.0.iterate().await
    }

    /// Whether a rejected row has a retry scheduled. Returns false if the database cannot be reached.
    pub async fn waits(&self) -> bool {
        self.0.has_scheduled_retries().await
    }

    /// Closes the Kafka producer and the Postgres connection.
    pub async fn close(self) {
        self.0.close().await;
    }
}

impl Target {
    #[doc(hidden)]
    #[deprecated(note = "use `probe`")]
    pub async fn ask(&self, timeout: Duration) -> Result<(), messaging::Error> {
        self.probe(timeout).await
    }
}
