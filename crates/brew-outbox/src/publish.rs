//! Runs the relay inside the application's own process.

use outbox::Wake;
use relay::{Mode, Options, RecordFormat, Setup, Source, UpkeepOptions};

use crate::{CancellationToken, Error, KafkaOptions};

/// Publishes an outbox to Kafka. Any number of relays and `outbox-publisher` replicas can publish the same outbox.
#[non_exhaustive]
pub struct Relay {
    /// The outbox to publish.
    pub source: Source,
    /// Batch sizes and timeouts.
    pub options: Options,
    /// The settings for partition maintenance.
    pub upkeep: UpkeepOptions,
    /// `RecordFormat::CloudEvents` adds the CloudEvents headers, as the key `cloudevents` of `options` does.
    pub format: RecordFormat,
    /// Keep a clone, and call its `wake` after a commit, so that the new events do not wait for the next poll.
    pub wake: Wake,
    kafka: KafkaOptions,
}

impl Relay {
    /// Creates a relay for the outbox at `url`, with the same default settings as `outbox-publisher`.
    #[must_use]
    pub fn new(url: &str, kafka: &KafkaOptions) -> Self {
        Self {
            source: Source { listen: true, workers: 2, ..Source::new("default", url) },
            options: Options::default(),
            upkeep: UpkeepOptions::default(),
            format: RecordFormat::Brew,
            wake: Wake::default(),
            kafka: kafka.clone(),
        }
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
        self.source.url.parse::<database::ConnectionString>()?;

        let mut setup = Setup::new(self.source, self.kafka);
        setup.options = self.options;
        setup.upkeep = self.upkeep;
        setup.wake = self.wake;
        if self.format != RecordFormat::Brew {
            setup.options.format = self.format;
        }
        Ok(setup)
    }
}
