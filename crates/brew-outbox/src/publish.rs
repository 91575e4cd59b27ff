//! The relay in the application's own process.

use relay::{Mode, Setup, Source, Target, UpkeepOptions};

use crate::{CancellationToken, Error, KafkaOptions};

/// Publishes an outbox. Any number of relays and `outbox-publisher` replicas can serve the same one.
#[non_exhaustive]
pub struct Relay {
    /// The outbox, the brokers and the batch sizes. Calling `wake.wake()` after a commit saves the wait for a poll.
    pub setup: Setup,
    /// Partition maintenance.
    pub upkeep: UpkeepOptions,
}

impl Relay {
    /// A relay with the defaults of `outbox-publisher`.
    #[must_use]
    pub fn new(url: &str, kafka: &KafkaOptions) -> Self {
        let setup = Setup {
            source: Source { listen: true, workers: 2, ..Source::new("default", url) },
            target: Target { kafka: kafka.clone(), declared: [].into() },
            options: relay::Options::default(),
            mode: Mode::Forever,
            health: runtime::Health::default(),
            observer: None,
            wake: relay::Wake::default(),
        };
        Self { setup, upkeep: UpkeepOptions::default() }
    }

    /// Publishes and maintains the partitions until `shutdown`. Outages are logged with `tracing` and retried.
    ///
    /// # Errors
    /// An invalid URL or invalid options.
    pub async fn run(self, shutdown: CancellationToken) -> Result<(), Error> {
        self.setup.source.url.parse::<database::ConnectionString>()?;
        self.upkeep.validate()?;
        let upkeep = relay::upkeep(
            self.setup.source.clone(),
            self.setup.options.clone(),
            self.upkeep,
            shutdown.clone(),
        );
        tokio::try_join!(relay::run(self.setup, shutdown), async { Ok(upkeep.await) })?;
        Ok(())
    }

    /// Publishes until no row is pending, and returns the number of events.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub async fn drain(self) -> Result<usize, Error> {
        self.setup.source.url.parse::<database::ConnectionString>()?;
        Ok(relay::run(Setup { mode: Mode::UntilDrained, ..self.setup }, CancellationToken::new())
            .await?
            .published)
    }
}
