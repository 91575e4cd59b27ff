//! Lowers the size of batches while they fail, and lets it grow back.

use std::time::{Duration, Instant};

use super::retry::{Answer, Failure, Outcome, QUICK_LIMIT};

const MIN_HOLD: Duration = Duration::from_secs(5);
const MAX_HOLD: Duration = Duration::from_mins(5);

pub(super) struct BatchSize {
    max: usize,
    pub(super) current: usize,
    hold: Option<Hold>,
}

/// A period in which the size does not grow.
#[derive(Clone, Copy)]
struct Hold {
    until: Instant,
    length: Duration,
}

impl BatchSize {
    pub(super) fn new(max: usize) -> Self {
        Self { max, current: max, hold: None }
    }

    /// `is_split` says that the events come from a failed batch, so that one bad event lowers the size only once.
    pub(super) fn record(&mut self, answer: &Answer, events: usize, is_split: bool, now: Instant) {
        let is_held = self.hold.is_some_and(|hold| now < hold.until);
        match answer.outcome {
            Outcome::Success if !is_held => self.current = self.max.min(self.current + self.current / 4 + 1),
            Outcome::Success => {}
            outcome if events == 1 || outcome.failure() == Failure::Unavailable => {}
            Outcome::TooLarge => self.hold_at(events / 2, now),
            Outcome::TimedOut => self.hold_at(1, now),
            // Postgres takes a second to detect a deadlock, and two events are enough for one.
            Outcome::Failed | Outcome::Disconnected if answer.took >= QUICK_LIMIT => self.hold_at(1, now),
            _ if is_split || is_held => {}
            _ => self.current = self.current.div_ceil(2),
        }
    }

    fn hold_at(&mut self, size: usize, now: Instant) {
        let length = match self.hold {
            Some(last) if now < last.until => last.length,
            Some(last) if now < last.until + last.length => MAX_HOLD.min(last.length * 4),
            _ => MIN_HOLD,
        };
        self.current = self.current.min(size);
        self.hold = Some(Hold { until: now + length, length });
    }
}
