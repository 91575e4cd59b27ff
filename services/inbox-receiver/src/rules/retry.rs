//! Decides what happens to an event after a failed request.

use std::time::Duration;

use telemetry::Reason;

/// An event is stored after this many attempts.
const QUICK_ATTEMPTS: i32 = 3;
const QUICK_DELAY: Duration = Duration::from_millis(100);
/// A slower failure gets no quick retry, because quick retries can use all slots.
const QUICK_LIMIT: Duration = Duration::from_secs(1);
const MIN_DELAY: Duration = Duration::from_secs(1);
/// The delay of a failed probe does not grow, so that its key follows soon after the outage.
const PROBE_DELAY: Duration = Duration::from_secs(5);
pub(super) const MAX_OVERLOAD_DELAY: Duration = Duration::from_secs(30);
pub(crate) const UNPROVED: &str = "the handler answered 2xx, but the id is not in the inbox";

/// The result of a request.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) outcome: Outcome,
    /// The status or the client's error. Only its full text has an excerpt of the body.
    pub(crate) reason: Reason,
    pub(crate) took: Duration,
}

impl Answer {
    /// A deadlock is such a failure, because Postgres takes a second to detect it.
    pub(super) fn is_slow_failure(&self) -> bool {
        match self.outcome {
            Outcome::TimedOut => true,
            Outcome::Failed | Outcome::Disconnected => self.took >= QUICK_LIMIT,
            _ => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Success,
    /// The event can never be applied.
    Rejected,
    /// The status was 413.
    TooLarge,
    /// The request was not sent.
    Unreachable,
    /// The status was 429 or 503.
    Overloaded {
        retry_after: Duration,
    },
    /// A proxy could not reach the handler, or has lost its connection to the handler.
    BadGateway,
    Disconnected,
    TimedOut,
    Failed,
}

impl Outcome {
    pub(super) fn may_commit(self) -> bool {
        matches!(self, Self::Success | Self::BadGateway | Self::Disconnected | Self::TimedOut)
    }

    /// Returns `None` for a success. Only a check can show that a success lacks proof.
    pub(crate) fn failure(self) -> Option<Failure> {
        Some(match self {
            Self::Success => return None,
            Self::Rejected | Self::TooLarge => Failure::Rejected,
            Self::Unreachable | Self::Overloaded { .. } | Self::BadGateway => Failure::Unavailable,
            Self::Disconnected | Self::TimedOut | Self::Failed => Failure::Failing,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    Rejected,
    Failing,
    Unavailable,
    NoProof,
    DeadLetter,
}

impl Failure {
    /// The value of the column `failure`, and of the metrics' label `reason`.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Failing => "failing",
            Self::Unavailable => "unavailable",
            Self::NoProof => "no_proof",
            Self::DeadLetter => "dead_letter",
        }
    }
}

/// The values of the column `priority`, from the highest priority to the lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    Requested = 0,
    Ordinary = 1,
    Retry = 2,
    TimedOut = 3,
}

/// The results of an event's requests so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) attempts: i32,
    pub(crate) failing_for: Duration,
    pub(crate) may_commit: bool,
    pub(crate) is_unproved: bool,
    /// `None` if the event has not failed since it was read or loaded.
    pub(crate) failure: Option<Failure>,
    pub(crate) error: String,
}

/// When a waiting event is posted next.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Schedule {
    AfterPredecessors,
    After { delay: Duration, priority: Priority },
    Parked { dead_letter: Option<messaging::producer::Ack> },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Verdict {
    RetryAfter(Duration),
    Store(Schedule),
    DeadLetter,
}

#[derive(Clone, Copy)]
pub(crate) struct Policy {
    pub(crate) concurrency: usize,
    pub(crate) max_batch: usize,
    pub(crate) retry_for: Duration,
    pub(crate) max_delay: Duration,
    pub(crate) dead_letters_hold_keys: bool,
}

impl History {
    /// Whether the latest answer was a 2xx. After a batch, that does not count as a failure yet.
    pub(crate) fn lacks_proof(&self) -> bool {
        self.is_unproved && matches!(self.failure, None | Some(Failure::NoProof))
    }

    /// Counts an attempt after which the event is not in the inbox.
    pub(super) fn record(&mut self, answer: Answer, is_probe: bool, policy: &Policy) -> Verdict {
        let Answer { outcome, reason, took } = answer;
        self.attempts = self.attempts.saturating_add(1);
        self.failure = Some(outcome.failure().unwrap_or(Failure::NoProof));
        reason.text().clone_into(&mut self.error);

        // A broken connection may be an idle one that the server has closed, but the event may also crash the handler.
        let quick_attempts = if outcome.may_commit() { 2 } else { QUICK_ATTEMPTS };
        let is_quick = self.attempts < quick_attempts && took < QUICK_LIMIT && outcome != Outcome::TimedOut;
        let quick_retry = is_quick.then(|| QUICK_DELAY * self.attempts.unsigned_abs());
        let priority = if outcome.may_commit() { Priority::TimedOut } else { Priority::Retry };
        let store = |delay| Verdict::Store(Schedule::After { delay, priority });

        match outcome {
            Outcome::Rejected | Outcome::TooLarge => Verdict::DeadLetter,
            Outcome::Success => {
                self.error = UNPROVED.to_owned();
                let is_second = std::mem::replace(&mut self.is_unproved, true);
                if is_second {
                    Verdict::Store(Schedule::Parked { dead_letter: None })
                } else {
                    store(Duration::ZERO)
                }
            }
            Outcome::Overloaded { retry_after } if !retry_after.is_zero() => store(retry_after),
            Outcome::Overloaded { .. } | Outcome::BadGateway | Outcome::Unreachable => {
                let limit = if outcome.may_commit() { Duration::MAX } else { MAX_OVERLOAD_DELAY };
                match quick_retry {
                    _ if is_probe => store(PROBE_DELAY.min(policy.max_delay)),
                    Some(delay) => Verdict::RetryAfter(delay),
                    None => store(self.doubled_delay(limit.min(policy.max_delay))),
                }
            }
            Outcome::Disconnected | Outcome::TimedOut | Outcome::Failed => {
                // Only requests and their planned delays count, so an outage uses none of the time.
                self.failing_for += took;
                let time_left = policy.retry_for.saturating_sub(self.failing_for);
                if time_left.is_zero() && self.attempts > 1 {
                    return Verdict::DeadLetter;
                }

                let grown = if outcome.may_commit() { self.failing_for * 3 } else { self.failing_for / 2 };
                let delay = quick_retry.unwrap_or(grown.max(MIN_DELAY)).min(policy.max_delay).min(time_left);
                self.failing_for += delay;
                if is_quick { Verdict::RetryAfter(delay) } else { store(delay) }
            }
        }
    }

    pub(super) fn doubled_delay(&self, limit: Duration) -> Duration {
        (MIN_DELAY * (1 << (self.attempts - QUICK_ATTEMPTS).clamp(0, 16))).min(limit)
    }
}
