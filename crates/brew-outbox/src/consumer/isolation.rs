//! Keeps an event that fails alone from holding up the others. In a running consumer, the event waits, by the rules in
//! `messaging/src/consumer/waiting/`. A consumer that drains its topics follows `streaks.rs`, because it must end.

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use events::header;
use messaging::{
    ApplyError, Progress, Step,
    internal::{BatchError, Culprit, Evidence, report_stuck_keys},
};
use telemetry::Reason;

use super::{BatchHandler, ConsumeMode, Consumer, batch::Decoded, failure::Cause, streaks::Streaks};

/// The delays between the attempts of an event in a draining consumer. Its other records wait meanwhile.
const QUICK_DELAYS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(200)];
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How long the handler of a running consumer that isolates failures waits for a lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LockTimeout {
    /// Long enough for another member's batch to commit.
    Normal,
    /// A lock is known to block some events, and each attempt at one of them delays all others.
    Brief,
}

impl LockTimeout {
    pub(super) fn sql(self) -> &'static str {
        match self {
            Self::Normal => "set local lock_timeout = '2s'",
            Self::Brief => "set local lock_timeout = '10ms'",
        }
    }
}

/// The state that the group members of one process share.
#[derive(Default)]
pub(super) struct Isolation {
    pub(super) evidence: Arc<Evidence>,
    streaks: Streaks,
}

impl Isolation {
    /// Call this only for new events, because a duplicate does not reach the handler. `working_types` is what the
    /// handler has passed to [`Batch::set_working_types`](super::Batch::set_working_types).
    pub(super) fn record_successes<E>(
        &self,
        events: &[&Decoded<E>],
        working_types: Option<Vec<&str>>,
        began: Instant,
    ) {
        let all_types = || Vec::from_iter(events.iter().map(|one| one.envelope.event_type.as_str()));
        self.evidence.record_successes(working_types.unwrap_or_else(all_types).into_iter(), began);

        let mut failures = self.streaks.failures();
        events.iter().for_each(|one| failures.record_success(&one.envelope, &one.first_place));
    }

    fn lock_timeout(&self) -> LockTimeout {
        if self.evidence.has_blocking_lock(Instant::now()) { LockTimeout::Brief } else { LockTimeout::Normal }
    }

    pub(super) async fn report_stuck_keys(&self, consumer: &str) -> Infallible {
        loop {
            let in_streaks = self.streaks.failures().count_stuck_keys(Instant::now());
            report_stuck_keys(consumer, "failing", self.evidence.stuck_keys() + in_streaks);
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }
}

impl Consumer {
    /// The caller splits the batch after an [`ApplyError::Data`], and dead-letters a single record.
    pub(super) async fn apply_or_isolate<H: BatchHandler>(
        &self,
        handler: &H,
        records: &[Arc<Option<Decoded<H::Event>>>],
        steps: &[Step],
        mode: ConsumeMode,
    ) -> Result<Progress, BatchError> {
        let is_running = mode == ConsumeMode::Forever;
        let mut quick_delays = QUICK_DELAYS.into_iter();
        loop {
            let lock_timeout = self.isolation.as_deref().filter(|_| is_running).map(Isolation::lock_timeout);
            let failure = match self.apply(handler, records, steps, lock_timeout).await {
                Ok(progress) => return Ok(progress),
                Err(failure) => failure,
            };

            let culprit = match failure.cause {
                Cause::EventError => Some(Culprit::Event),
                Cause::InvalidData if is_running && self.invalid_data_waits => Some(Culprit::Event),
                Cause::Reported(culprit) if is_running => Some(culprit),
                Cause::InvalidData | Cause::Reported(_) | Cause::Other => None,
            };
            let (Some(isolation), Some(culprit)) = (&self.isolation, culprit) else {
                return Err(failure.error.into());
            };
            if culprit == Culprit::Lock && lock_timeout == Some(LockTimeout::Normal) {
                isolation.evidence.record_lock_timeout(Instant::now());
            }
            let reason = failure.error.reason();

            let [record] = records else {
                log_event_error(records, reason);
                return Err(ApplyError::Data(reason.clone()).into());
            };
            let Some(Decoded { envelope, first_place, .. }) = record.as_ref() else {
                return Err(failure.error.into());
            };
            if is_running {
                return Err(BatchError::Event {
                    event_type: envelope.event_type.clone(),
                    culprit,
                    reason: reason.clone(),
                });
            }

            log_event_error(records, reason);
            let streaks = &isolation.streaks;
            match quick_delays.next().filter(|_| !streaks.failures().has_bad_key(envelope, first_place)) {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return Err(streaks.judge(envelope, first_place, reason).into()),
            }
        }
    }
}

/// The consumer loop does not log a split, so an error that then passes would go unnoticed.
fn log_event_error<E>(records: &[Arc<Option<Decoded<E>>>], error: &Reason) {
    let mut events = records.iter().flat_map(Arc::as_ref);
    let trace_id = events.find_map(|one| one.envelope.trace.get(header::TRACEPARENT)?.split('-').nth(1));

    tracing::warn!(
        %error,
        trace_id,
        records = records.len(),
        "failed to apply the batch; isolating the event"
    );
}
