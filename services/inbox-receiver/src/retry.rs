//! Decides whether a failure is the event's fault or the application's. Only the first may cause a dead letter.

use std::time::Duration;

/// After this many rejections in a row, the application or the settings are probably wrong.
const MAX_REJECTIONS: u32 = 20;
/// After an outage, a failing event is retried for this long, because an application can recover bit by bit.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// The recent results of all events.
#[derive(Default)]
pub(crate) struct History {
    rejections_in_a_row: u32,
    /// Counts the signs of an outage. Each event's first failure is one.
    troubles: u64,
    /// The value of `troubles` at the start of the latest request that succeeded.
    troubles_before_success: u64,
}

/// The state of [`History`] at the start of a request.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    troubles: u64,
    was_working: bool,
}

/// For how much longer a failing event is retried. It is `None` before the first failure.
pub(crate) type TimeLeft = Option<Duration>;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Retry,
    RetryWithAlert,
    DeadLetter,
}

impl History {
    pub(crate) fn start(&self) -> Start {
        Start { troubles: self.troubles, was_working: self.troubles_before_success == self.troubles }
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.rejections_in_a_row >= MAX_REJECTIONS
    }

    pub(crate) fn succeeded(&mut self, start: Start) {
        self.rejections_in_a_row = 0;
        self.troubles_before_success = self.troubles_before_success.max(start.troubles);
    }

    pub(crate) fn rejected(&mut self) -> Verdict {
        if self.is_paused() {
            return Verdict::RetryWithAlert;
        }
        self.rejections_in_a_row += 1;
        Verdict::DeadLetter
    }

    pub(crate) fn unavailable(&mut self, time_left: &mut TimeLeft) {
        self.troubles += 1;
        *time_left = None;
    }

    /// `took` is the duration of the request and of the wait before it. The event is at fault only if another request
    /// has succeeded since the last sign of an outage.
    pub(crate) fn failed(
        &mut self,
        start: Start,
        took: Duration,
        time_left: &mut TimeLeft,
        limit: Duration,
    ) -> Verdict {
        let Some(left) = time_left else {
            self.troubles += 1;
            *time_left = Some(limit);
            return Verdict::Retry;
        };
        *left = left.saturating_sub(took);
        if start.was_working {
            return if left.is_zero() { Verdict::DeadLetter } else { Verdict::Retry };
        }
        let recovery_time = RECOVERY_TIME.min(limit);
        *left = recovery_time.max(*left);
        if *left == recovery_time { Verdict::RetryWithAlert } else { Verdict::Retry }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    fn fail(history: &mut History, time_left: &mut TimeLeft, seconds: u64) -> Verdict {
        history.failed(history.start(), Duration::from_secs(seconds), time_left, LIMIT)
    }

    #[test]
    fn outage_that_begins_and_ends_gradually_makes_no_dead_letter() {
        let mut history = History::default();
        let mut first = None;
        fail(&mut history, &mut first, 0);
        history.succeeded(history.start());
        let in_flight = history.start();
        fail(&mut history, &mut None, 0);
        history.succeeded(in_flight);
        assert_eq!(fail(&mut history, &mut first, 300), Verdict::RetryWithAlert);

        history.succeeded(history.start());
        assert_eq!(fail(&mut history, &mut first, 5), Verdict::Retry);
        assert_eq!(fail(&mut history, &mut first, 5), Verdict::DeadLetter);
    }
}
