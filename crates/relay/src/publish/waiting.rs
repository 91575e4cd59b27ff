//! Decides how long a worker waits between two iterations.

use std::time::Duration;

use crate::{Options, Turn};

const TRUST_WAKE_UPS_FOR: Duration = Duration::from_millis(200);
/// An idle worker goes to sleep once its poll interval has grown to this value. A shorter interval means that the
/// worker has recently found rows, so more are likely to arrive soon.
const SLEEP_AFTER: Duration = Duration::from_millis(50);
/// The wait after finding that other workers are publishing the pending rows ([`Turn::Elsewhere`]). It is short,
/// because new rows may have been committed since those workers fetched their batches.
const CONTENDED_WAIT: Duration = Duration::from_millis(10);
/// The wait after [`Turn::Standby`], when another replica owns this worker's lane. A lane is a group of shards in
/// exactly-once delivery.
const STANDBY_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Iteration {
    pub(super) turn: Turn,
    pub(super) duration: Duration,
    /// Whether the fetch may have left pending rows behind.
    pub(super) is_truncated: bool,
    pub(super) since_wake_up: Option<Duration>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Wait {
    pub(super) duration: Duration,
    pub(super) ends_on_wake_up: bool,
    /// Whether the worker may instead sleep until the outbox's sequence moves.
    pub(super) may_sleep: bool,
    /// The wait after the next empty poll.
    pub(super) poll_interval: Duration,
}

impl Wait {
    pub(super) fn fixed(duration: Duration, poll_interval: Duration) -> Self {
        Self { duration, ends_on_wake_up: false, may_sleep: false, poll_interval }
    }

    pub(super) fn after(iteration: Iteration, poll_interval: Duration, options: &Options) -> Self {
        let Iteration { turn, duration, is_truncated, since_wake_up } = iteration;
        let poll_min = Duration::from_millis(options.poll_min_ms);
        let poll_max = Duration::from_millis(options.poll_max_ms);
        let for_rows = |duration, poll_interval| Self {
            duration,
            ends_on_wake_up: true,
            may_sleep: turn == Turn::Idle && poll_interval >= poll_max.min(SLEEP_AFTER),
            poll_interval,
        };
        match turn {
            // The writer will wake this worker again after its next commit, so frequent polls are unnecessary.
            Turn::Idle if since_wake_up.is_some_and(|time| time < TRUST_WAKE_UPS_FOR) => {
                for_rows(poll_max, poll_interval)
            }
            Turn::Idle | Turn::Held => for_rows(poll_interval, (poll_interval * 2).min(poll_max)),
            Turn::Elsewhere => for_rows(CONTENDED_WAIT, poll_interval),
            Turn::Moved { .. } if is_truncated => Self::fixed(Duration::ZERO, poll_min),
            // A short wait gives the next batch more rows.
            Turn::Moved { .. } => {
                Self::fixed(Duration::from_millis(options.gather_ms).saturating_sub(duration), poll_min)
            }
            Turn::Standby => Self::fixed(STANDBY_WAIT, poll_interval),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const IDLE: Iteration =
        Iteration { turn: Turn::Idle, duration: MS, is_truncated: false, since_wake_up: None };

    fn after(iteration: Iteration, poll_ms: u32) -> Wait {
        let options = Options { gather_ms: 5, poll_min_ms: 2, poll_max_ms: 50, ..Options::default() };
        Wait::after(iteration, poll_ms * MS, &options)
    }

    #[test]
    fn empty_polls_double_the_interval_until_the_worker_may_sleep() {
        assert_eq!(
            after(IDLE, 2),
            Wait { duration: 2 * MS, ends_on_wake_up: true, may_sleep: false, poll_interval: 4 * MS }
        );
        assert_eq!(
            after(IDLE, 32),
            Wait { duration: 32 * MS, ends_on_wake_up: true, may_sleep: true, poll_interval: 50 * MS }
        );
    }

    #[test]
    fn only_a_recent_wake_up_replaces_frequent_polls() {
        assert_eq!(after(Iteration { since_wake_up: Some(MS), ..IDLE }, 2).duration, 50 * MS);
        assert_eq!(after(Iteration { since_wake_up: Some(TRUST_WAKE_UPS_FOR), ..IDLE }, 2).duration, 2 * MS);
    }

    #[test]
    fn worker_gathers_rows_unless_it_has_a_backlog_or_its_batch_was_slow() {
        let moved = Iteration { turn: Turn::Moved { rows: 1 }, ..IDLE };
        assert_eq!(after(moved, 50), Wait::fixed(4 * MS, 2 * MS));
        for hurried in [Iteration { is_truncated: true, ..moved }, Iteration { duration: 9 * MS, ..moved }] {
            assert_eq!(after(hurried, 50), Wait::fixed(Duration::ZERO, 2 * MS));
        }
    }

    #[test]
    fn worker_never_sleeps_while_rows_may_be_pending() {
        for turn in [Turn::Held, Turn::Elsewhere, Turn::Standby] {
            let wait = after(Iteration { turn, ..IDLE }, 50);
            assert!(!wait.may_sleep && !wait.duration.is_zero(), "{turn:?}");
            assert_eq!(wait.ends_on_wake_up, turn != Turn::Standby);
        }
    }
}
