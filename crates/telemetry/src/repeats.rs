//! Keeps a lasting failure from flooding the log.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

const LOG_INTERVAL: Duration = Duration::from_secs(60);
const MAX_MESSAGES: usize = 100;

/// Decides when to log a message: at its first occurrence, and then once a minute with a count.
#[derive(Debug, Default)]
pub struct Repeats(Mutex<BTreeMap<String, Unlogged>>);

#[derive(Debug)]
struct Unlogged {
    count: usize,
    due_at: Instant,
}

impl Repeats {
    /// Counts one occurrence of `message`. If a line is due, returns the occurrences since the previous line.
    pub fn count(&self, message: &str) -> Option<usize> {
        self.add(message, 1, Instant::now())
    }

    /// Like [`Self::count`], for `count` occurrences at the time `now`.
    pub fn add(&self, message: &str, count: usize, now: Instant) -> Option<usize> {
        let mut messages = self.messages();
        if messages.len() > MAX_MESSAGES {
            messages.clear();
        }

        let unlogged = messages.entry(message.to_owned()).or_insert(Unlogged { count: 0, due_at: now });
        unlogged.count += count;
        let restarted = Unlogged { count: 0, due_at: now + LOG_INTERVAL };
        (unlogged.due_at <= now).then(|| std::mem::replace(unlogged, restarted).count)
    }

    /// Forgets all messages, so that their next occurrence is logged at once. Returns whether there were any.
    pub fn clear(&self) -> bool {
        !std::mem::take(&mut *self.messages()).is_empty()
    }

    fn messages(&self) -> MutexGuard<'_, BTreeMap<String, Unlogged>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_is_due_at_first_and_then_once_a_minute() {
        let repeats = Repeats::default();
        let start = Instant::now();
        let count = |message, seconds| repeats.add(message, 1, start + Duration::from_secs(seconds));

        assert_eq!([count("a", 0), count("b", 1), count("a", 59)], [Some(1), Some(1), None]);
        assert_eq!([count("a", 60), count("a", 61)], [Some(2), None]);
        assert!(repeats.clear());
        assert_eq!(count("a", 62), Some(1));
    }
}
