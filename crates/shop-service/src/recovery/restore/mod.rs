//! The restore check, which detects that a service's database has lost committed transactions and rebuilds the database
//! from Kafka.
//!
//! * An **incarnation** identifies one copy of the database during one run of the Postgres server. It changes with
//!   every restart, failover or restore. A restore cannot be distinguished from a restart, so every new incarnation is
//!   checked.
//! * A service calls [`Fence::begin`] to start any transaction that relies on the data in its database. The call fails
//!   until the current incarnation has passed the check. This also protects a service that keeps running through a
//!   failover.
//! * The **checkpoint** is a set of Kafka offsets that is stored in the database. The database contains the effect of
//!   every record below those offsets. Restoring a backup also restores the checkpoint that was current when the backup
//!   was taken.
//!
//! The check makes two passes over Kafka. Both start at the checkpoint:
//!
//! 1. It restores the events that are on the service's output topic but missing from its outbox. Each such event
//!    announced a decision, such as a stock reservation. [`Rebuild::adopt`] writes that decision back into the
//!    database. Other services have acted on the decision, so the service must restore it unchanged instead of deciding
//!    again.
//! 2. It **replays** the service's input topics through the inbox. The service makes a decision again only if the
//!    decision's event never reached Kafka.
//!
//! Both passes are idempotent. A check can be interrupted, and several replicas can run it at once.

mod check;
mod checkpoint;
mod deferred;
mod store;

use std::time::Duration;

use events::{Envelope, Event};
use messaging::{ApplyError, ConsumeMode, Delivery, Group};
use opentelemetry::KeyValue;
use sea_orm::{DatabaseTransaction, DbErr};
use telemetry::{catalogue, metrics};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::recovery::{Error, Service};
use checkpoint::Checkpoints;
pub use store::{Fence, is_fenced, record_finding};

/// How often the monitor checks whether the database was restarted or restored. A failed restore check is retried at
/// the same interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// The service-specific steps of the restore check.
pub trait Rebuild: Send + Sync {
    /// The service's error type. If an error converts to [`ApplyError::Data`], the check calls [`record_finding`] to
    /// report it to an operator. After any other error, the check is retried.
    type Error: Into<ApplyError> + Send;

    /// A description of the service's data that cannot be rebuilt from Kafka. If the check finds that data was lost, it
    /// calls [`record_finding`] to show this text to an operator.
    const UNRECOVERABLE: &str;

    /// Whether applying an input event can have an external effect, such as a call to the payment provider. After a
    /// restore, such an effect is visible in neither the database nor Kafka. If this constant is true, the check always
    /// replays the input topics to their end.
    const HAS_OUTSIDE_EFFECTS: bool = false;

    /// `lost` is an event that this service published, but whose outbox row is missing. Restores the state change that
    /// the event announced. This method must not write to the outbox. Returns false if the tables already contain the
    /// change, which happens when the outbox row was merely pruned.
    fn adopt(
        &self,
        tx: &DatabaseTransaction,
        lost: &Delivery,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Runs after all [`Self::adopt`] calls and before the first [`Self::replay`] call. `data_lost` is true if `adopt`
    /// restored at least one event, or if an interrupted check had already found a loss. The tables now contain
    /// every published decision, so this method may write to the outbox.
    fn after_adoption(
        &self,
        tx: &DatabaseTransaction,
        data_lost: bool,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Applies events that the restore check has read again from the input topics. `events` has only the events
    /// whose ids were not in the inbox.
    fn replay(
        &self,
        tx: &DatabaseTransaction,
        events: &[(&Envelope, &Event)],
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Finds the database error in a service's error, which decides whether the consumer would let the event wait.
type Isolation<R> = fn(&<R as Rebuild>::Error) -> Option<&DbErr>;

/// Runs the restore check after every restart or restore of the database. Between checks, it advances the checkpoint,
/// which holds the Kafka offsets at which the next check starts reading.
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

    /// Waits until this process has seen the restore check pass once. Call it at start-up, so that the first
    /// transactions are not refused by [`Fence::begin`].
    pub async fn passed(&self) {
        // The wait cannot fail, because `self` holds the sender and so keeps the channel open.
        let _open = self.has_passed.subscribe().wait_for(|passed| *passed).await.is_ok();
    }

    /// Runs until `shutdown`. Failures are logged and retried.
    ///
    /// # Errors
    /// Returns an error if the Kafka client settings are invalid.
    pub async fn run(self, rebuild: impl Rebuild, shutdown: CancellationToken) -> Result<(), Error> {
        self.monitor(rebuild, None, shutdown).await
    }

    /// Runs as [`Self::run`] does, for a service with the setting `consumer.isolate_failures`.
    #[doc(hidden)]
    pub async fn run_with_isolation<R: Rebuild<Error: std::error::Error + 'static>>(
        self,
        rebuild: R,
        isolates_failures: bool,
        shutdown: CancellationToken,
    ) -> Result<(), Error> {
        let isolation: Isolation<R> = |error| database::internal::database_error(error);
        self.monitor(rebuild, isolates_failures.then_some(isolation), shutdown).await
    }

    async fn monitor<R: Rebuild>(
        self,
        rebuild: R,
        isolation: Option<Isolation<R>>,
        shutdown: CancellationToken,
    ) -> Result<(), Error> {
        let group = Group::new(&self.service.kafka, &self.service.consumer.group)?;
        let (mut checkpoints, mut checkpoint_due) = (Checkpoints::default(), Instant::now());
        let monitor = async {
            loop {
                match self.poll(&group, &rebuild, isolation, &mut checkpoints, &mut checkpoint_due).await {
                    Ok(()) | Err(Error::Superseded) => {}
                    Err(error) => tracing::warn!(
                        error = %database::reason(&error),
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
        isolation: Option<Isolation<R>>,
        checkpoints: &mut Checkpoints,
        checkpoint_due: &mut Instant,
    ) -> Result<(), Error> {
        let service = &self.service;
        let state = store::load(&service.db, service.name).await?;
        let label = [KeyValue::new("group", service.name)];
        metrics::gauge(&catalogue::RESTORE_CHECK).record(f64::from(!state.passed), &label);
        metrics::gauge(&catalogue::RESTORE_FINDINGS).record(state.open_findings as f64, &label);
        if !state.passed {
            // Normally, replay the input topics to their end instead of stopping at the committed offsets. Records past
            // those offsets may also have been applied and then lost. That can happen because a running consumer can be
            // ahead of its committed offsets, or because an operator has reset the offsets. The replay stops at the
            // committed offsets in only two cases: if the database is new, or if the mode is `ConsumeMode::UntilIdle`
            // (used by the lab tutorial). A service with `HAS_OUTSIDE_EFFECTS` replays to the end even in those two
            // cases.
            let is_new =
                state.checkpoint.is_none() && state.read_since_ms.is_none() && !*self.has_passed.borrow();
            let replay_to_end = R::HAS_OUTSIDE_EFFECTS || (self.mode == ConsumeMode::Forever && !is_new);
            check::Check { service, group, rebuild, isolation, state: &state, replay_to_end }.run().await?;
        }
        self.has_passed.send_replace(true);

        if state.passed && Instant::now() >= *checkpoint_due {
            *checkpoint_due = Instant::now() + CHECKPOINT_INTERVAL;
            let checkpoint = checkpoints.next(service, group, state.checkpoint.as_ref()).await?;
            store::save_checkpoint(&service.db, &state.incarnation, &checkpoint).await?;
        }
        Ok(())
    }
}
