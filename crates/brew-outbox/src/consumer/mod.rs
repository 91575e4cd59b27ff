//! Consumers that apply each event once. This module handles deduplication, commits, offsets, retries and dead letters.

mod batch;
mod catch_up;
mod each;
mod failure;
mod handler;
mod isolation;
mod offsets;
mod start;
mod streaks;
mod transaction;

use std::{
    num::{NonZeroU64, NonZeroUsize},
    sync::Arc,
};

use sea_orm::DatabaseConnection;

use crate::{CancellationToken, Error, KafkaOptions};
pub use each::{Each, Message, each};
pub use events::{Envelope, Place};
pub use failure::Failure;
pub use handler::{Batch, BatchHandler, Outcome};
pub use inbox::{Accepted, Identity, changes::StopReason};
pub use messaging::{
    Received,
    consumer::{ConsumeMode, ConsumerOptions, Consumption},
};

const DAY_MS: u64 = 24 * 3600 * 1000;
const PRUNE_EVERY_MS: NonZeroU64 = NonZeroU64::new(60_000).unwrap();

/// Reads topics and applies their events to a database that has the inbox tables.
#[derive(Clone)]
pub struct Consumer {
    name: &'static str,
    db: DatabaseConnection,
    kafka: KafkaOptions,
    event_id_header: Option<&'static str>,
    /// `None` unless the consumer isolates failures.
    isolation: Option<Arc<isolation::Isolation>>,
    /// Whether the consumer reads Kafka again when its database has lost offsets.
    rewinds: bool,
    /// Makes the members leave the group. A transaction cancels it if it finds a [`StopReason`].
    leave: CancellationToken,
    /// Whether an error of SQLSTATE class 22, 23 or 44 is [isolated](Self::isolate_failures) like other errors. By
    /// default it makes a dead letter at once.
    pub invalid_data_waits: bool,
    /// How the inbox identifies an event. The default is its event id.
    pub identity: Identity,
    /// The consumer group, the topics and the batch size.
    pub options: ConsumerOptions,
    /// The settings for pruning the inbox, which retains the ids of applied events for 29 days by default. Pruning is
    /// skipped if a topic's retention is too long, because Kafka could then redeliver an event whose id is no longer in
    /// the inbox.
    pub inbox: inbox::Options,
}

impl Consumer {
    /// Creates a consumer of `topics`, with `name` as its consumer group. `name` also identifies the consumer in the
    /// inbox, so a new name applies every event again, unless `brewctl inbox rename` has moved the old one's rows.
    ///
    /// The consumer skips a repeated event id, [isolates failures](Self::isolate_failures), and holds a key's later
    /// events behind its dead letter.
    #[must_use]
    pub fn new(name: &'static str, db: &DatabaseConnection, kafka: &KafkaOptions, topics: &[&str]) -> Self {
        let options = ConsumerOptions {
            group: name.to_owned(),
            topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
            members: NonZeroUsize::MIN,
            batch_max_records: 100,
            batch_wait_ms: 5,
            dead_letter_aggregates_wait: true,
        };
        Self::with_options(name, db, kafka, options).isolate_failures()
    }

    /// Creates a consumer from explicit options, such as those in a settings file. Unlike [`Self::new`], it retries a
    /// failing event while all others wait, unless you call [`Self::isolate_failures`].
    #[must_use]
    pub fn with_options(
        name: &'static str,
        db: &DatabaseConnection,
        kafka: &KafkaOptions,
        options: ConsumerOptions,
    ) -> Self {
        let inbox = inbox::Options {
            retention_ms: 29 * DAY_MS,
            longest_replay_ms: 14 * DAY_MS,
            prune_every_ms: PRUNE_EVERY_MS,
            prune_chunk_rows: 1000,
        };
        Self {
            name,
            db: db.clone(),
            kafka: kafka.clone(),
            event_id_header: None,
            identity: Identity::EventId,
            isolation: None,
            rewinds: true,
            leave: CancellationToken::new(),
            invalid_data_waits: false,
            options,
            inbox,
        }
    }

    /// Identifies each event by the header `name`, so that the consumer can read records from other producers than
    /// Brew. Debezium's outbox router writes the header `id`, and CloudEvents producers write `ce_id`. The id must be
    /// unique among all producers of the consumer's topics, so serial ids from two different tables are not suitable.
    /// A `ce_id` that is not a UUID is combined with `ce_source`.
    ///
    /// The [`Envelope`] of another producer's record has the outbox id 0 and an empty source.
    #[must_use]
    pub fn event_id_header(self, name: &'static str) -> Self {
        Self { event_id_header: Some(name), ..self }
    }

    /// Keeps one failing event from holding up the other keys. The event waits in memory with its key's later events,
    /// if its handler or its commit fails with a database error, unless the server or the connection is at fault. The
    /// handler waits at most two seconds for a lock. [`Self::new`] calls this.
    ///
    /// Only these errors can make a dead letter of it:
    ///
    /// - an exception that PL/pgSQL raises, as in a trigger (SQLSTATE class P0, or a class of your own)
    /// - a cardinality violation (class 21), or an exceeded limit such as the size of an index entry (class 54)
    /// - SeaORM's errors for a missing row, such as `RecordNotUpdated`, or for a failed conversion
    ///
    /// That happens if it still fails after 30 seconds, and another event of its type has succeeded meanwhile. Without
    /// such a success, the consumer assumes an outage. It then makes at most one dead letter a minute, from the fifth
    /// minute on.
    ///
    /// [`Self::drain`] isolates only the listed errors, and does not wait. It makes the dead letter after three
    /// attempts, and assumes an outage if five keys of one event type fail in a row.
    ///
    /// The later events of a dead letter's key are held until it is applied or discarded. To apply them instead, set
    /// `options.dead_letter_aggregates_wait` to false after this call.
    #[must_use]
    pub fn isolate_failures(mut self) -> Self {
        self.isolation = Some(Arc::default());
        self.options.dead_letter_aggregates_wait = true;
        self
    }

    /// Consumes events and prunes the inbox until `shutdown` is cancelled. It first creates any missing dead-letter
    /// topics, which are named `<topic>.<name>.dlq`. If the inbox needs `migrate`, or while there is a [`StopReason`],
    /// it logs that and waits outside its group.
    ///
    /// If the database is restored or loses commits in a failover, the consumer applies the missing events again.
    ///
    /// # Errors
    /// At start-up, returns an error if Kafka is unreachable or a topic is missing. A fatal error of the Kafka client
    /// is returned at any time. Outages after start-up are logged with `tracing` and retried.
    pub async fn run(mut self, handler: impl BatchHandler, shutdown: CancellationToken) -> Result<(), Error> {
        let prepare = async {
            self.prepare_topics().await?;
            self.await_inbox(ConsumeMode::Forever).await?;
            self.drop_denied_holds().await;
            Ok::<_, Error>(())
        };
        let Some(prepared) = shutdown.run_until_cancelled(prepare).await else { return Ok(()) };
        prepared?;

        let retention = messaging::admin::retention_fetcher(&self.kafka, &self.options.topics);
        let prune = inbox::run_pruner(
            self.db.clone(),
            self.name,
            self.inbox.clone(),
            retention,
            true,
            shutdown.clone(),
        );
        // This can take minutes on a large inbox, so events do not wait for it.
        let add_event_ids = async { Ok(shutdown.run_until_cancelled(self.add_event_ids()).await) };
        let consume = self.run_loop(&handler, ConsumeMode::Forever, shutdown.clone());
        tokio::try_join!(consume, async { Ok(prune.await?) }, add_event_ids).map(drop)
    }

    /// Consumes events until it reaches the end of the topics, and then returns.
    ///
    /// # Errors
    /// At start-up, returns an error if Kafka is unreachable, a topic is missing or the inbox needs `migrate`. A fatal
    /// error of the Kafka client, or a [`StopReason`], is returned at any time.
    pub async fn drain(mut self, handler: impl BatchHandler) -> Result<Consumption, Error> {
        self.prepare_topics().await?;
        self.await_inbox(ConsumeMode::UntilIdle).await?;
        self.drop_denied_holds().await;
        self.add_event_ids().await;
        self.run_loop(&handler, ConsumeMode::UntilIdle, CancellationToken::new()).await
    }

    /// Only consumes, for a caller that recovers from a database restore in its own way. Unlike [`Self::run`], it does
    /// not create the dead-letter topics, prune the inbox or read lost events again.
    ///
    /// # Errors
    /// Returns an error if the Kafka settings are invalid, or if the Kafka client has a fatal error. With
    /// [`ConsumeMode::UntilIdle`], also returns one if the inbox needs `migrate` or has a [`StopReason`].
    pub async fn consume<H: BatchHandler>(
        &self,
        handler: &H,
        mode: ConsumeMode,
        shutdown: CancellationToken,
    ) -> Result<Consumption, Error> {
        let consumer = Self { rewinds: false, ..self.clone() };
        let Some(prepared) = shutdown.run_until_cancelled(consumer.await_inbox(mode)).await else {
            return Ok(Consumption::default());
        };
        prepared?;
        consumer.run_loop(handler, mode, shutdown).await
    }
}
