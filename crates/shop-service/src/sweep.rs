//! Keeps one order that the database refuses to change from stopping a statement that changes many.

use std::{
    collections::BTreeMap,
    error::Error,
    time::{Duration, Instant},
};

use database::errors::{database_error, is_lock_error, lets_event_wait};
use events::OrderId;

const SKIP_FOR: Duration = Duration::from_secs(15);
/// Maximum statements in one sweep, which limits its time and the skipped orders. The next sweep handles the rest.
const MAX_ATTEMPTS: u32 = 100;

/// Bisects the orders of a failed sweep, and remembers the refused ones for later sweeps.
#[derive(Default)]
pub struct Sweep {
    skipped_until: BTreeMap<OrderId, Instant>,
    /// A stack, with the lowest ids on top.
    parts: Vec<Vec<OrderId>>,
    attempts: u32,
}

impl Sweep {
    /// The orders that a sweep must leave out.
    pub fn skipped(&mut self) -> Vec<OrderId> {
        let now = Instant::now();
        self.skipped_until.retain(|_, until| now < *until);
        self.skipped_until.keys().copied().collect()
    }

    /// Whether a single order can be the cause of `error`. A sweep skips locked rows, so only a table's lock stops it.
    pub fn can_bisect(error: &(impl Error + 'static)) -> bool {
        database_error(error).is_some_and(|error| lets_event_wait(error) && !is_lock_error(error))
    }

    /// Starts a sweep over `orders`.
    pub fn begin(&mut self, mut orders: Vec<OrderId>) {
        orders.sort_unstable();
        self.parts = vec![orders];
        self.attempts = 0;
    }

    /// The orders to change next. If that fails, pass them to [`Self::record_failure`].
    pub fn next_part(&mut self) -> Option<Vec<OrderId>> {
        self.attempts += 1;
        self.parts.pop().filter(|part| !part.is_empty() && self.attempts <= MAX_ATTEMPTS)
    }

    /// Splits `part`, or reports and skips its only order. Returns `error` if no single order can be its cause.
    pub fn record_failure<E: Error + 'static>(&mut self, mut part: Vec<OrderId>, error: E) -> Result<(), E> {
        if !Self::can_bisect(&error) {
            return Err(error);
        }

        if let [order] = part[..] {
            tracing::error!(%order, error = %database::reason(&error), "the database refuses a change of this order");
            self.skipped_until.insert(order, Instant::now() + SKIP_FOR);
        } else {
            let rest = part.split_off(part.len() / 2);
            self.parts.extend([rest, part]);
        }
        Ok(())
    }
}
