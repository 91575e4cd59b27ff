//! The task that starts the restore check when it is due.

use std::time::Duration;

use messaging::{consumer::ConsumeMode, group::Group};
use opentelemetry::KeyValue;
use telemetry::{catalogue, metrics};
use tokio::{sync::watch, time::Instant};

use super::{Rebuild, check::Check, checkpoint::Checkpoints, store};
use crate::recovery::{Error, Participant};

/// How often the monitor checks whether the database was restarted or restored. A failed restore check is retried at
/// the same interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the restore check after every restart or restore of the database. Between checks, it advances the checkpoint,
/// which holds the Kafka offsets at which the next check starts reading.
#[derive(Clone)]
pub struct Monitor {
    service: Participant,
    mode: ConsumeMode,
    has_passed: watch::Sender<bool>,
}

impl Monitor {
    /// `mode` must be the mode of the service's consumer.
    pub(crate) fn new(service: Participant, mode: ConsumeMode) -> Self {
        Self { service, mode, has_passed: watch::Sender::new(false) }
    }

    /// The service whose database is checked.
    #[must_use]
    pub fn participant(&self) -> Participant {
        self.service.clone()
    }

    /// Waits until this process has seen the restore check pass once. Call it at start-up, so that the first
    /// transactions are not refused by [`Fence::begin`](super::Fence::begin).
    pub async fn passed(&self) {
        // The wait cannot fail, because `self` holds the sender and so keeps the channel open.
        let _open = self.has_passed.subscribe().wait_for(|passed| *passed).await.is_ok();
    }

    /// Failures are logged and retried, unless the Kafka client settings are invalid.
    pub(crate) async fn run(self, rebuild: impl Rebuild) -> Result<(), Error> {
        let group = Group::new(&self.service.kafka, &self.service.consumer.group)?;
        let (mut checkpoints, mut checkpoint_due) = (Checkpoints::default(), Instant::now());
        loop {
            match self.poll(&group, &rebuild, &mut checkpoints, &mut checkpoint_due).await {
                Ok(()) | Err(Error::Superseded) => {}
                Err(error) => tracing::warn!(
                    error = %database::reason(&error),
                    "cannot compare the database with Kafka; retrying"
                ),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn poll<R: Rebuild>(
        &self,
        group: &Group,
        rebuild: &R,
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
            Check { service, group, rebuild, state: &state, replay_to_end }.run().await?;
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
