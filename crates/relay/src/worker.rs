//! Lets a test drive the publish loop step by step.

use crate::{Setup, Turn, TurnError, polling::Polling, publish};

/// A polling worker that the caller drives one iteration at a time.
pub struct Worker(publish::Worker<Polling>);

impl Worker {
    /// Creates a worker without connecting. It connects to Postgres and Kafka when it first needs them.
    #[must_use]
    pub fn new(setup: Setup) -> Self {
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

    /// Closes the Kafka producer and the Postgres connection.
    pub async fn close(self) {
        self.0.close().await;
    }
}
