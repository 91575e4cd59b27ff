//! Keeps an event that fails alone from holding up the others. In a running consumer, the event waits, by the rules in
//! `messaging/src/consumer/waiting/`. A consumer that drains its topics follows `streaks.rs`, because it must end.

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use messaging::{consumer::Evidence, processing::report_stuck_keys};

use super::{handler::Decoded, streaks::Streaks};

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
    pub(super) streaks: Streaks,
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

    pub(super) fn lock_timeout(&self) -> LockTimeout {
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
