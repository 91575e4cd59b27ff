//! Detects that a service's database has lost committed transactions, and rebuilds it from Kafka.
//!
//! * An **incarnation** is one run of one copy of the database. A database cannot distinguish a restore from a restart,
//!   so every new incarnation is checked.
//! * A transaction that acts on stored state begins at the [`Fence`], and fails until the current incarnation has
//!   passed the check. That covers services that stay up through a failover.
//! * The **checkpoint** is a set of Kafka offsets, stored in the database, below which the database reflects every
//!   record. A backup contains the checkpoint of its own time.
//!
//! The check reads Kafka from the checkpoint in two passes:
//!
//! 1. It **adopts** the events on the service's own topic that the outbox does not have. Other services have acted on
//!    those decisions, so they are restored as they were and never made again.
//! 2. It **replays** the service's input through the inbox. That repeats only the decisions that never reached Kafka.
//!
//! Both passes are idempotent. A check can be interrupted, and several replicas can run it at once.

mod check;
mod store;

use std::time::Duration;

use events::{Envelope, Event};
use messaging::{ApplyError, ConsumeMode, Delivery, Group};
use opentelemetry::KeyValue;
use sea_orm::{DatabaseTransaction, DbErr};
use telemetry::{catalogue, metrics};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{Error, Service};
pub use store::{Fence, is_fenced, record_finding};

/// How often the incarnation is read, and a failed check is retried.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// The service-specific steps of the restore check.
pub trait Rebuild: Send + Sync {
    /// The service's error type. [`ApplyError::Data`] becomes a finding, and other errors are retried.
    type Error: Into<ApplyError> + Send;

    /// Describes the changes that cannot be rebuilt from Kafka. It is recorded as a finding if data was lost.
    const UNRECOVERABLE: &str;

    /// Whether an input event can have effects outside the database, which leave no trace in Kafka.
    const HAS_OUTSIDE_EFFECTS: bool = false;

    /// Stores the decision that one of the service's own events announced, without appending an event. Returns false if
    /// the tables reflect it already, as they do when its outbox row was only pruned.
    fn adopt(
        &self,
        tx: &DatabaseTransaction,
        lost: &Delivery,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Runs between the two passes. `data_lost` is true if an event was adopted.
    fn after_adoption(
        &self,
        tx: &DatabaseTransaction,
        data_lost: bool,
    ) -> impl Future<Output = Result<(), DbErr>> + Send;

    /// Applies input events that the inbox has accepted as new.
    fn replay(
        &self,
        tx: &DatabaseTransaction,
        events: &[(&Envelope, &Event)],
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Runs the check for every new incarnation, and advances the checkpoint in between.
#[derive(Clone)]
pub struct Monitor {
    service: Service,
    mode: ConsumeMode,
    has_passed: watch::Sender<bool>,
}

impl Monitor {
    /// Creates a monitor. `mode` must be the mode of the service's consumer.
    #[must_use]
    pub fn new(service: Service, mode: ConsumeMode) -> Self {
        Self { service, mode, has_passed: watch::Sender::new(false) }
    }

    /// Waits until this process has seen the check pass once, so that its first transactions do not fail at the fence.
    pub async fn passed(&self) {
        // `self` holds the sender, so the channel stays open.
        let _open = self.has_passed.subscribe().wait_for(|passed| *passed).await.is_ok();
    }

    /// Runs until `shutdown`. Failures are logged and retried.
    ///
    /// # Errors
    /// Returns an error if the Kafka client settings are invalid.
    pub async fn run(self, rebuild: impl Rebuild, shutdown: CancellationToken) -> Result<(), Error> {
        let group = Group::new(&self.service.kafka, &self.service.consumer.group)?;
        let mut checkpoint_due = Instant::now();
        let monitor = async {
            loop {
                match self.poll(&group, &rebuild, &mut checkpoint_due).await {
                    Ok(()) | Err(Error::Superseded) => {}
                    Err(error) => tracing::warn!(
                        error = telemetry::chain(&error),
                        "cannot compare the database with Kafka; retrying"
                    ),
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        shutdown.run_until_cancelled(monitor).await;
        Ok(())
    }

    async fn poll<R: Rebuild>(
        &self,
        group: &Group,
        rebuild: &R,
        checkpoint_due: &mut Instant,
    ) -> Result<(), Error> {
        let service = &self.service;
        let state = store::load(&service.db, service.name).await?;
        let label = [KeyValue::new("group", service.name)];
        metrics::gauge(&catalogue::RESTORE_CHECK).record(f64::from(!state.passed), &label);
        metrics::gauge(&catalogue::RESTORE_FINDINGS).record(state.open_findings as f64, &label);
        if !state.passed {
            // A running consumer can be ahead of its committed offsets, and an operator can reset them. The replay
            // therefore goes to the end of the topics. Only the lab and a new database leave unread records to the
            // consumer group.
            let is_new =
                state.checkpoint.is_none() && state.read_since_ms.is_none() && !*self.has_passed.borrow();
            let replay_to_end = R::HAS_OUTSIDE_EFFECTS || (self.mode == ConsumeMode::Forever && !is_new);
            check::Check { service, group, rebuild, state: &state, replay_to_end }.run().await?;
        }
        self.has_passed.send_replace(true);

        if state.passed && Instant::now() >= *checkpoint_due {
            *checkpoint_due = Instant::now() + CHECKPOINT_INTERVAL;
            // The transactions behind these offsets have committed, so any backup that contains the checkpoint
            // contains them too.
            let consumed = group.committed(&service.consumer.topics).await?.offsets;
            // Retention can pass a committed offset, because consumers do not commit transaction markers.
            let consumed = consumed.zip(&group.starts(&service.consumer.topics).await?, i64::max);
            let published = group.ends(service.output()).await?;
            let checkpoint = consumed.iter().chain(published.iter()).collect();
            store::save_checkpoint(&service.db, &state.incarnation, &checkpoint).await?;
        }
        Ok(())
    }
}
