//! Lowers the size of batches while they fail, and lets it grow back.

use std::time::{Duration, Instant};

use super::retry::{Answer, Failure, Outcome, QUICK_LIMIT};

const MIN_HOLD: Duration = Duration::from_secs(5);
const MAX_HOLD: Duration = Duration::from_mins(5);

pub(super) struct BatchSize {
    max: usize,
    current: usize,
    /// How many requests may have several events. It starts at one, because Postgres needs a second for each batch that
    /// is caught in a deadlock.
    slots: usize,
    in_flight: usize,
    hold: Option<Hold>,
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
        Self { max, current: max, slots: 1, in_flight: 0, hold: None }
    }

    pub(super) fn limit(&self, now: Instant) -> usize {
        if self.in_flight < self.slots { self.current.min(self.ceiling(now)) } else { 1 }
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
        }

        match answer.outcome {
            Outcome::Success if events >= self.current => {
                self.current = self.max.min(events + events / 4 + 1)
            }
            Outcome::Success => {}
            outcome if events == 1 || outcome.failure() == Failure::Unavailable => {}
            Outcome::TooLarge => self.hold_at(events / 2, now),
            Outcome::TimedOut => {
                self.current = self.current.min(events / 2);
                self.hold_at(1, now);
            }
            // This may be a deadlock, and two events are enough for one.
            Outcome::Failed | Outcome::Disconnected if answer.took >= QUICK_LIMIT => self.hold_at(1, now),
            _ if is_split => {}
            _ => self.current = self.current.div_ceil(2),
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
