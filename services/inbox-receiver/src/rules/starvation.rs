//! Detects that a few slow keys fill the window, while other keys may wait behind them in Kafka.
//!
//! Storing a backlog costs more than delivering a fast key's events. The time in which the window is full beside idle
//! slots is therefore a **debt**, and each applied event repays some of it.

use std::time::{Duration, Instant};

/// A window that drains 250 events a second builds up no debt.
const REPAID_PER_EVENT: Duration = Duration::from_millis(4);
/// A shorter delay, such as a pause of the handler or the database, stores nothing.
const LIMIT: Duration = Duration::from_secs(2);
/// Each further key queue needs this much new debt.
const PER_QUEUE: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct Starvation {
    debt: Duration,
    blocked_since: Option<Instant>,
    has_unread_records: bool,
}

impl Starvation {
    pub(crate) fn set_has_unread_records(&mut self, has_unread_records: bool) {
        self.has_unread_records = has_unread_records;
        if !has_unread_records {
            self.debt = Duration::ZERO;
        }
    }

    /// `is_blocked` holds until the next call.
    pub(super) fn observe(&mut self, is_blocked: bool, now: Instant) {
        if let Some(since) = self.blocked_since {
            self.debt = (self.debt + (now - since)).min(LIMIT + PER_QUEUE / 2);
        }
        self.blocked_since = (is_blocked && self.has_unread_records).then_some(now);
    }

    pub(super) fn record_applied(&mut self) {
        self.debt = self.debt.saturating_sub(REPAID_PER_EVENT);
    }

    pub(super) fn is_severe(&self) -> bool {
        self.debt >= LIMIT
    }

    pub(super) fn record_stored_queue(&mut self) {
        self.debt = LIMIT - PER_QUEUE;
    }
}
