//! Lowers the size of batches while they fail, and lets it grow back.

use std::time::{Duration, Instant};

use super::retry::{Answer, Failure, Outcome};

const MIN_HOLD: Duration = Duration::from_secs(5);
const MAX_HOLD: Duration = Duration::from_mins(5);

pub(crate) struct BatchSize {
    max: usize,
    current: usize,
    /// How many requests may have several events. It starts at one, because Postgres needs a second for each batch that
    /// is caught in a deadlock.
    slots: usize,
    in_flight: usize,
    hold: Option<Hold>,
    last_slow_failure: Option<SlowFailure>,
}

struct SlowFailure {
    ended_at: Instant,
    has_successful_batch_since: bool,
}

/// A period in which no batch exceeds `size`.
#[derive(Clone, Copy)]
struct Hold {
    size: usize,
    until: Instant,
    length: Duration,
}

impl BatchSize {
    pub(super) fn new(max: usize) -> Self {
        Self { max, current: max, slots: 1, in_flight: 0, hold: None, last_slow_failure: None }
    }

    pub(crate) fn limit(&self, now: Instant) -> usize {
        self.current.min(self.ceiling(now))
    }

    /// The limit for the next request.
    pub(super) fn next_limit(&self, now: Instant) -> usize {
        if self.in_flight < self.slots { self.limit(now) } else { 1 }
    }

    fn ceiling(&self, now: Instant) -> usize {
        self.hold.filter(|hold| now < hold.until).map_or(self.max, |hold| hold.size)
    }

    pub(super) fn start_request(&mut self, events: usize) {
        self.in_flight += usize::from(events > 1);
    }

    /// `is_split` says that the events come from a failed batch, so that one bad event lowers the size only once.
    pub(super) fn record(&mut self, answer: &Answer, events: usize, is_split: bool, now: Instant) {
        if events > 1 {
            let needs_slot = self.in_flight == self.slots && self.ceiling(now) > 1;
            self.slots += usize::from(needs_slot);
            self.in_flight -= 1;
            if let Some(last) = &mut self.last_slow_failure {
                last.has_successful_batch_since |= answer.outcome == Outcome::Success;
            }
        }

        match answer.outcome {
            Outcome::Success if events >= self.current => {
                self.current = self.max.min(self.current + self.current / 4 + 1)
            }
            Outcome::Success => {}
            outcome if events == 1 || outcome.failure() == Some(Failure::Unavailable) => {}
            Outcome::TooLarge => self.hold_at(events / 2, now),
            _ if answer.is_slow_failure() => self.record_slow_failure(answer, events, now),
            _ if is_split => {}
            _ => self.current = self.current.div_ceil(2),
        }
    }

    /// Suspends batches only if slow failures repeat.
    fn record_slow_failure(&mut self, answer: &Answer, events: usize, now: Instant) {
        self.slots = 1;
        let this = SlowFailure { ended_at: now, has_successful_batch_since: false };
        match self.last_slow_failure.replace(this) {
            // Batches that were in flight together probably failed for one reason.
            Some(last) if now < last.ended_at + answer.took => {}
            Some(last) if !last.has_successful_batch_since => self.hold_at(1, now),
            // One batch of each deadlock succeeds, so a success alone does not show that batches work.
            Some(last) if now < last.ended_at + answer.took + MIN_HOLD => self.hold_at(1, now),
            _ => self.current = self.current.div_ceil(2),
        }

        // The batch may be too large for the handler's time.
        if answer.outcome == Outcome::TimedOut {
            self.current = self.current.min(events / 2);
        }
    }

    fn hold_at(&mut self, size: usize, now: Instant) {
        let length = match self.hold {
            Some(last) if now < last.until => last.length,
            Some(last) if now < last.until + MAX_HOLD => MAX_HOLD.min(last.length * 4),
            _ => MIN_HOLD,
        };
        self.slots = 1;
        self.hold = Some(Hold { size: size.min(self.ceiling(now)), until: now + length, length });
    }
}
