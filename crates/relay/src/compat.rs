//! Released items that the relay no longer uses, as adapters over those that it does.

use runtime::Health;

use crate::{
    Mode, Observer, Options, Setup, Source, Target, Turn, TurnError, Wake, polling::Polling, publish,
};

/// A polling worker that the caller drives one iteration at a time.
pub struct Worker(publish::Worker<Polling>);

impl Worker {
    /// The worker connects in its first iteration.
    #[must_use]
    pub fn new(source: Source, target: Target, options: Options, observer: Option<Observer>) -> Self {
        let setup = Setup {
            source,
            target,
            options,
            observer,
            mode: Mode::Forever,
            health: Health::default(),
            wake: Wake::default(),
        };
        let strategy = Polling::single(&setup);
        Self(publish::Worker::new(setup, strategy))
    }

    /// Publishes one batch. If the future is cancelled, its records may be sent again.
    ///
    /// # Errors
    /// See [`TurnError`]. The next call reconnects if it has to.
    pub async fn drain_once(&mut self) -> Result<Turn, TurnError> {
        self.0.iterate().await
    }

    /// Whether a rejected row has a retry scheduled. False also if the database cannot be reached.
    pub async fn waits(&self) -> bool {
        self.0.has_scheduled_retries().await
    }

    /// Closes the producer and the session.
    pub async fn close(self) {
        self.0.close().await;
    }
}
