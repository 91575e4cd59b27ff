//! Consumes the shop's events through `brew-outbox`.
//!
//! The consumer starts when its topics exist and the **restore check** has passed. That check compares the service's
//! database with Kafka, and recovers transactions that were lost in a database restore or failover.

use std::num::NonZeroUsize;

use brew_outbox::{
    Consumer, Failure,
    consumer::{Batch, BatchHandler, Outcome},
};
use database::errors::database_error;
use events::{Envelope, Event};
use messaging::{
    KafkaOptions, Received,
    consumer::{ApplyError, ConsumeMode, ConsumerOptions, Consumption},
};
use outbox::Wake;
use runtime::fault::{CrashPoint, crash_if_armed};
use sea_orm::{DatabaseConnection, DatabaseTransaction, DbErr};
use serde::Deserialize;

use crate::{
    Service,
    recovery::{
        Participant,
        restore::{Fence, Monitor, Rebuild},
    },
};

/// The service-specific part of the consumer, which applies the shop's events to the service's database.
pub trait Apply: Send + Sync + 'static {
    /// The service's error type.
    type Error: std::error::Error + Into<ApplyError> + 'static;

    /// The consumer's name in the inbox and in the names of its dead-letter topics.
    const NAME: &'static str;

    /// Whether the service can do its main job, such as accepting orders, before its consumer has started. If true, the
    /// service reports that it is ready even while the broker is unreachable or the restore check is pending.
    const READY_WITHOUT_KAFKA: bool = false;

    /// Whether to skip an event without recording it in the inbox.
    fn ignores(&self, _envelope: &Envelope) -> bool {
        false
    }

    /// Applies new events in `tx`.
    fn apply(
        &self,
        tx: &DatabaseTransaction,
        batch: &Batch<'_, Event>,
    ) -> impl Future<Output = Result<Work, Self::Error>> + Send;

    /// Called after the transaction commits. `outcomes` includes the events that were skipped as duplicates.
    fn committed(&self, _outcomes: &[Outcome<'_>]) {}

    /// Called when the consumer has stopped without an error.
    fn finished(&self, _consumption: &Consumption) {}
}

/// What a service has done with a batch of events.
pub struct Work {
    /// The number of new rows that another task must process. For example, the publisher must send new outbox rows.
    pub stored_rows: usize,
    /// The event types whose usual work has succeeded. A success that skips this work, such as the rejection of a
    /// sold-out order, must not turn the type's failing events into dead letters.
    pub working_types: Vec<&'static str>,
}

/// The table `[consumer]` of a service's settings, which its `config/default.toml` describes.
///
/// It repeats the fields of [`ConsumerOptions`], because an error inside `#[serde(flatten)]` does not name its key.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "described in config/default.toml")]
pub struct Options {
    pub group: String,
    pub topics: Vec<String>,
    pub members: NonZeroUsize,
    pub batch_max_records: usize,
    pub batch_wait_ms: u64,
    pub dead_letter_aggregates_wait: bool,
    pub isolate_failures: bool,
}

/// The topics that a service consumes, and how it consumes them.
pub struct Subscription {
    /// The Kafka connection settings.
    pub kafka: KafkaOptions,
    /// The consumer's settings.
    pub consumer: Options,
    /// How long the inbox retains applied events.
    pub inbox: inbox::Options,
    /// The topic to which the service publishes, and from which the restore check recovers lost decisions.
    pub output_topic: String,
    /// Whether the service runs until shutdown, or stops once it has read its topics to the end.
    pub mode: ConsumeMode,
    /// Wakes the task that processes a batch's [stored rows](Work::stored_rows), after their commit.
    pub wake: Wake,
}

impl Subscription {
    /// Starts the restore check, the consumer and the task that prunes its inbox. Returns the restore check.
    ///
    /// # Errors
    /// Returns an error if the inbox retention is too short for the topics' retention. With such a setting, the inbox
    /// would delete an event's id while Kafka can still redeliver the event.
    pub async fn start<A: Apply>(
        self,
        service: &mut Service,
        app: A,
        rebuild: impl Rebuild + 'static,
    ) -> Result<Monitor, inbox::Error> {
        let Self { kafka, consumer, inbox, output_topic, mode, wake } = self;
        let isolate_failures = consumer.isolate_failures;
        let consumer = ConsumerOptions {
            group: consumer.group,
            topics: consumer.topics,
            members: consumer.members,
            batch_max_records: consumer.batch_max_records,
            batch_wait_ms: consumer.batch_wait_ms,
            dead_letter_aggregates_wait: consumer.dead_letter_aggregates_wait,
        };
        let (db, health, stop) = (service.db.clone(), service.health.clone(), service.stop.clone());

        // A run that is meant to end does not wait for `migrate`.
        if mode == ConsumeMode::UntilIdle {
            let (schema, stop) = (service.schema.clone(), stop.clone());
            service.tasks.spawn("schema", async move {
                stop.run_until_cancelled(schema.first_verdict()).await.unwrap_or(Ok(()))
            });
        }

        let participant = Participant {
            name: A::NAME,
            db: db.clone(),
            kafka: kafka.clone(),
            consumer: consumer.clone(),
            isolates_failures: isolate_failures,
            output_topic,
        };
        let restore_check = Monitor::new(participant, mode);
        service.spawn_loop("restore check", restore_check.clone().run(rebuild));

        let retention = messaging::admin::retention_fetcher(&kafka, &consumer.topics);
        let is_checked = inbox::check_retention(&inbox, &retention).await?;
        service.spawn(
            "inbox",
            inbox::run_pruner(db.clone(), A::NAME, inbox, retention, is_checked, stop.clone()),
        );

        let mut reader = Consumer::with_options(A::NAME, &db, &kafka, consumer.clone());
        reader.identity = inbox::Identity::OutboxRow;
        reader.invalid_data_waits = true;
        if isolate_failures {
            reader = reader.isolate_failures();
            reader.options.dead_letter_aggregates_wait = consumer.dead_letter_aggregates_wait;
        }

        health.not_ready("topics", "not checked yet");
        if !A::READY_WITHOUT_KAFKA {
            health.not_ready("restore check", "the database has not been compared with Kafka yet");
        }
        let monitor = restore_check.clone();
        service.spawn("consumer", async move {
            let report = |error: Option<&messaging::Error>| match error {
                Some(messaging::Error::BrokerAway(_)) if A::READY_WITHOUT_KAFKA => health.ready("topics"),
                Some(error) => health.not_ready("topics", error.to_string()),
                None => health.ready("topics"),
            };
            messaging::wait_for_topics(&kafka, &consumer, report, &stop).await;
            if stop.run_until_cancelled(monitor.passed()).await.is_none() {
                return Ok(());
            }
            health.ready("restore check");

            let handler = Handler { app, wake };
            handler.app.finished(&reader.consume(&handler, mode, stop.clone()).await?);
            stop.cancel();
            Ok::<(), brew_outbox::Error>(())
        });
        Ok(restore_check)
    }
}

struct Handler<A> {
    app: A,
    wake: Wake,
}

impl<A: Apply> BatchHandler for Handler<A> {
    type Event = Event;
    type Output = usize;
    const MAY_IGNORE_ERRORS: bool = false;

    fn decode(&self, envelope: &Envelope, record: &Received) -> Result<Option<Event>, String> {
        if self.app.ignores(envelope) {
            return Ok(None);
        }
        envelope.decode_record(&record.key, &record.payload).map(Some).map_err(|error| error.to_string())
    }

    async fn begin(&self, db: &DatabaseConnection) -> Result<DatabaseTransaction, DbErr> {
        Fence::Required.begin(db).await
    }

    async fn apply(&self, tx: &DatabaseTransaction, batch: Batch<'_, Event>) -> Result<usize, Failure> {
        // A database error is passed on unchanged, because its SQLSTATE decides whether the event waits.
        let work = self.app.apply(tx, &batch).await.map_err(|error| match database_error(&error) {
            Some(source) => Failure::from(source.clone()),
            None => Failure::from(Into::<ApplyError>::into(error)),
        })?;
        batch.set_working_types(work.working_types);
        Ok(work.stored_rows)
    }

    fn committed(&self, stored_rows: Option<usize>, outcomes: &[Outcome<'_>]) {
        crash_if_armed(CrashPoint::AfterCommitBeforeOffset, || {
            format!("{} event(s) took effect, no offset is committed", outcomes.len())
        });
        if stored_rows.is_some_and(|rows| rows > 0) {
            self.wake.wake();
        }
        self.app.committed(outcomes);
    }
}
