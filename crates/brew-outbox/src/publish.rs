//! Runs the relay inside the application's own process.

use relay::{Mode, RecordFormat, Setup, Source, UpkeepOptions};

use crate::{CancellationToken, Error, KafkaOptions};

/// Publishes an outbox to Kafka. Any number of relays and `outbox-publisher` replicas can publish the same outbox.
#[non_exhaustive]
pub struct Relay {
    /// The settings for the outbox, the brokers and the batch sizes. Call `setup.wake.wake()` after a commit to have
    /// the new events published without waiting for the next poll.
    pub setup: Setup,
    /// The settings for partition maintenance. They replace `setup.upkeep`.
    pub upkeep: UpkeepOptions,
    /// The Kafka record headers to write. `RecordFormat::CloudEvents` adds the CloudEvents headers to Brew's own. It
    /// replaces `setup.options.format`.
    pub format: RecordFormat,
}

impl Relay {
    /// Creates a relay for the outbox at `url`, with the same default settings as `outbox-publisher`.
    #[must_use]
    pub fn new(url: &str, kafka: &KafkaOptions) -> Self {
        let source = Source { listen: true, workers: 2, ..Source::new("default", url) };
        let setup = Setup::new(source, kafka.clone());
        Self { setup, upkeep: UpkeepOptions::default(), format: RecordFormat::Brew }
    }

    /// Publishes events and runs partition maintenance until `shutdown` is cancelled. Outages are logged with `tracing`
    /// and retried.
    ///
    /// # Errors
    /// Returns an error if the database URL or the options are invalid, or if the relay has to stop while a key of a
    /// compacted topic may still end on an old event.
    pub async fn run(self, shutdown: CancellationToken) -> Result<(), Error> {
        relay::run(vec![self.into_setup()?], shutdown).await?;
        Ok(())
    }

    /// Publishes until no row is pending, and returns the number of events that it published.
    ///
    /// # Errors
    /// Returns an error if the database URL or the options are invalid, or if the relay has to stop while a key of a
    /// compacted topic may still end on an old event.
    pub async fn drain(self) -> Result<usize, Error> {
        let mut setup = self.into_setup()?;
        setup.mode = Mode::UntilDrained;
        Ok(relay::run(vec![setup], CancellationToken::new()).await?.published)
    }

    fn into_setup(self) -> Result<Setup, Error> {
        let Self { mut setup, upkeep, format } = self;
        setup.source.url.parse::<database::ConnectionString>()?;
        setup.upkeep = upkeep;
        setup.options.format = format;
        Ok(setup)
    }
}
