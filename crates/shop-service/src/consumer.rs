//! Consumes the shop's events through `brew-outbox`.
//!
//! The consumer starts when its topics exist and the **restore check** has passed. That check compares the service's
//! database with Kafka, and recovers transactions that were lost in a database restore or failover.

use brew_outbox::{
    Consumer, Failure,
    consumer::{Batch, BatchHandler, Outcome},
};
use events::{Envelope, Event};
use messaging::{ConsumeMode, ConsumerOptions, Consumption, KafkaOptions, Received};
use crate::recovery::restore::{Fence, Monitor};
use runtime::fault::{CrashPoint, crash_if_armed};
use sea_orm::{DatabaseConnection, DatabaseTransaction, DbErr};

use crate::service::Service;

/// The service-specific part of the consumer, which applies the shop's events to the service's database.
pub trait Apply: Send + Sync + 'static {
    /// The consumer's name in the inbox and in the names of its dead-letter topics.
    const NAME: &'static str;

    /// Whether the service can do its main job, such as accepting orders, before its consumer has started. If true, the
    /// service reports that it is ready even while the broker is unreachable or the restore check is pending.
    const READY_WITHOUT_KAFKA: bool = false;

    /// Whether to skip an event without recording it in the inbox.
    fn ignores(&self, _envelope: &Envelope) -> bool {
        false
    }

    /// Applies new events in `tx`. Returns the number of new rows that another task must now process. For example, the
    /// publisher must send new outbox rows.
    fn apply(
        &self,
        tx: &DatabaseTransaction,
        batch: Batch<'_, Event>,
    ) -> impl Future<Output = Result<usize, Failure>> + Send;

    /// Called after the transaction commits. `stored_rows` is the result of [`Self::apply`]. `outcomes` covers the
    /// batch's events, including those skipped as duplicates.
    fn committed(&self, stored_rows: usize, outcomes: &[Outcome<'_>]);

    /// Called when the consumer has stopped without an error.
    fn finished(&self, _consumption: &Consumption) {}
}

/// The topics that a service consumes, and how it consumes them.
pub struct Subscription {
    /// The Kafka connection settings.
    pub kafka: KafkaOptions,
    /// The group, the topics and the batch size.
    pub consumer: ConsumerOptions,
    /// How long the inbox retains applied events.
    pub inbox: inbox::Options,
    /// Whether the service runs until shutdown, or stops once it has read its topics to the end.
    pub mode: ConsumeMode,
}

impl Service {
    /// Starts the consumer and the task that prunes its inbox.
    ///
    /// # Errors
    /// Returns an error if the inbox retention is too short for the topics' retention. With such a setting, the inbox
    /// would delete an event's id while Kafka can still redeliver the event.
    pub async fn consume<A: Apply>(
        &mut self,
        Subscription { kafka, consumer, inbox, mode }: Subscription,
        restore_check: Monitor,
        app: A,
    ) -> Result<(), inbox::Error> {
        let (db, health, stop) = (self.db.clone(), self.health.clone(), self.stop.clone());
        let retention = messaging::retention_fetcher(&kafka, &consumer.topics);
        let is_checked = inbox::check_retention(&inbox, &retention).await?;
        let pruning = inbox::run_pruner(db.clone(), A::NAME, inbox, retention, is_checked, stop.clone());
        self.tasks.spawn("inbox", pruning);

        let mut reader = Consumer::with_options(A::NAME, &db, &kafka, consumer.clone());
        if self.isolates_failures {
            reader = reader.isolate_failures();
            reader.options.dead_letter_aggregates_wait = consumer.dead_letter_aggregates_wait;
        }

        health.not_ready("topics", "not checked yet");
        if !A::READY_WITHOUT_KAFKA {
            health.not_ready("restore check", "the database has not been compared with Kafka yet");
        }
        self.tasks.spawn("consumer", async move {
            let report = |error: Option<&messaging::Error>| match error {
                Some(messaging::Error::BrokerAway(_)) if A::READY_WITHOUT_KAFKA => health.ready("topics"),
                Some(error) => health.not_ready("topics", error.to_string()),
                None => health.ready("topics"),
            };
            messaging::wait_for_topics(&kafka, &consumer, report, &stop).await;
            if stop.run_until_cancelled(restore_check.passed()).await.is_none() {
                return Ok(());
            }
            health.ready("restore check");

            let handler = Handler(app);
            handler.0.finished(&reader.consume_without_rewinds(&handler, mode, stop.clone()).await?);
            stop.cancel();
            Ok::<(), messaging::Error>(())
        });
        Ok(())
    }
}

struct Handler<A>(A);

impl<A: Apply> BatchHandler for Handler<A> {
    type Event = Event;
    type Output = usize;
    const MAY_IGNORE_ERRORS: bool = false;

    fn decode(&self, envelope: &Envelope, record: &Received) -> Result<Option<Event>, String> {
        if self.0.ignores(envelope) {
            return Ok(None);
        }
        envelope.decode_record(&record.key, &record.payload).map(Some).map_err(|error| error.to_string())
    }

    async fn begin(&self, db: &DatabaseConnection) -> Result<DatabaseTransaction, DbErr> {
        Fence::Required.begin(db).await
    }

    async fn apply(&self, tx: &DatabaseTransaction, batch: Batch<'_, Event>) -> Result<usize, Failure> {
        self.0.apply(tx, batch).await
    }

    fn committed(&self, stored_rows: Option<usize>, outcomes: &[Outcome<'_>]) {
        crash_if_armed(CrashPoint::AfterCommitBeforeOffset, || {
            format!("{} event(s) took effect, no offset is committed", outcomes.len())
        });
        self.0.committed(stored_rows.unwrap_or(0), outcomes);
    }
}
