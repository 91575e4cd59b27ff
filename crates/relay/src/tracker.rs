//! Tracks the results of the publish loop's iterations. These results determine the relay's [`Report`], its readiness
//! and the delay before a retry.

use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use messaging::send_failure::SendFailure;

use crate::{Report, Setup, Turn, TurnError, metrics};

/// A replica that keeps a lane for this long after a takeover is publishing it.
const TAKEOVER_TRIAL: Duration = Duration::from_mins(1);
/// A replica that cannot reach Kafka releases the CDC leader lock, or the lock of its lane (a group of shards in
/// exactly-once delivery). It waits this long before it tries to retake the lock. The other replicas try every second,
/// so one of them can take over in the meantime.
const HANDOVER_DELAY: Duration = Duration::from_secs(2);

pub(crate) struct Tracker<'a> {
    setup: &'a Setup,
    pub(crate) report: Report,
    delays: ExponentialBackoff,
    has_failed: bool,
    /// An exactly-once lane has its own part of the readiness check, or an idle lane would hide a failing one.
    lane_part: Option<String>,
    /// Until then, a lane stays unready although it stands by.
    lane_doubted_until: Option<Instant>,
}

impl<'a> Tracker<'a> {
    pub(crate) fn new(setup: &'a Setup) -> Self {
        Self {
            setup,
            report: Report::default(),
            delays: delays(),
            has_failed: false,
            lane_part: None,
            lane_doubted_until: None,
        }
    }

    pub(crate) fn set_lane(&mut self, lane: i16) {
        self.lane_part = Some(format!("{}, lane {lane}", self.setup.health_part()));
    }

    pub(crate) fn succeeded(&mut self, turn: Turn) {
        if turn == Turn::Idle || turn.published() > 0 {
            self.log_recovery();
        }
        self.report.published += turn.published();
        self.setup.health.ready(self.setup.health_part());
        // The replica that has taken the lane over may fail in the same way.
        if turn != Turn::Standby || self.lane_doubted_until.is_some_and(|until| until < Instant::now()) {
            self.forget_lane();
        }
        self.reset_delay();
    }

    pub(crate) fn log_recovery(&mut self) {
        if std::mem::take(&mut self.has_failed) {
            self.setup.log.recovered();
        }
    }

    pub(crate) fn reset_delay(&mut self) {
        self.delays = delays();
    }

    /// Logs and counts `error`, and returns the delay before the retry. `exclusive` means that the caller has just
    /// released the CDC leader lock or a lane's lock. If `exclusive` is true and `error` is a Kafka error, the delay is
    /// at least [`HANDOVER_DELAY`], so that another replica can take the lock.
    pub(crate) fn failed(&mut self, error: &TurnError, exclusive: bool) -> Duration {
        self.report.failed_turns += 1;
        if let TurnError::Send { acknowledged, .. } = error {
            self.report.published += acknowledged;
        }
        let mut wait = self.delays.next().unwrap_or_default();
        if exclusive && matches!(error, TurnError::Kafka(_)) {
            wait = wait.max(HANDOVER_DELAY);
        }
        let mut fix = None;
        if let TurnError::Kafka(cause) = error {
            let cause = telemetry::chain(cause);
            fix = Some(SendFailure::parse(&cause).fix());
            self.setup.kafka_problem.send_replace(cause);
        }

        let text = database::reason(error).to_string();
        self.has_failed = true;
        metrics::failed(&self.setup.source.name, error);
        self.setup.log.failed("relay iteration failed; retrying", &text, fix);
        let is_of_lane = match error {
            // `routing::cluster` has its own part, which ends with a `move` whoever owns the lane by then.
            TurnError::Kafka(messaging::Error::ForeignCluster { .. }) => false,
            other => matches!(other, TurnError::Kafka(_) | TurnError::Send { .. }),
        };
        let lane_part = self.lane_part.clone().filter(|_| is_of_lane);
        self.lane_doubted_until = Some(Instant::now() + TAKEOVER_TRIAL);
        self.setup.health.not_ready(lane_part.unwrap_or_else(|| self.setup.health_part()), text);
        wait
    }

    fn forget_lane(&self) {
        self.lane_part.iter().for_each(|part| self.setup.health.forget(part));
    }
}

impl Drop for Tracker<'_> {
    fn drop(&mut self) {
        self.forget_lane();
    }
}

fn delays() -> ExponentialBackoff {
    ExponentialBuilder::default()
        .with_min_delay(Duration::from_millis(50))
        .with_max_delay(Duration::from_secs(5))
        .with_jitter()
        .without_max_times()
        .build()
}
