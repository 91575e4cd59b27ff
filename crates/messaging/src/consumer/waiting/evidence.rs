//! What the members of one process have seen succeed and fail. It distinguishes a bad event from an outage of its type.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use crate::Received;

/// An outage still yields one dead letter in this time, because its events may all be bad.
pub(super) const RELEASE_INTERVAL: Duration = Duration::from_mins(1);
/// The time in which a batch that has met a lock is split into the events that need the lock.
const SPLIT_TIME: Duration = Duration::from_secs(5);
/// The limit for remembered keys, and for remembered event types. Forgetting them only delays a dead letter.
const MAX_ENTRIES: usize = 10_000;

pub(super) type KeyHash = u64;

/// Records without a key are unrelated, so each counts as a key of its own.
pub(super) fn key_of(record: &Received) -> KeyHash {
    let offset = record.key.is_empty().then_some(record.offset);
    hash((&record.topic, record.partition, &record.key, offset))
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

/// The state that the members of one process share.
#[derive(Default)]
pub struct Evidence(Mutex<Facts>);

#[derive(Default)]
struct Facts {
    /// When the latest successful attempt began, by the hash of its event type.
    successes: HashMap<u64, Instant>,
    /// The keys that got a dead letter, and have had no commit since.
    bad_keys: HashSet<KeyHash>,
    stuck_keys: HashSet<KeyHash>,
    /// The keys whose latest retry has met a lock.
    locked_keys: HashSet<KeyHash>,
    splits_until: Option<Instant>,
    next_release: Option<Instant>,
}

impl Evidence {
    /// Records the types that an attempt has applied. Leave out duplicates, because they do not reach the handler.
    pub fn record_successes<'a>(&self, event_types: impl Iterator<Item = &'a str>, began: Instant) {
        let successes = &mut self.facts().successes;
        if successes.len() >= MAX_ENTRIES {
            successes.clear();
        }

        for event_type in event_types {
            let latest = successes.entry(hash(event_type)).or_insert(began);
            *latest = began.max(*latest);
        }
    }

    /// The number of keys that have failed for 30 seconds, without a success of their event's type.
    #[must_use]
    pub fn stuck_keys(&self) -> usize {
        self.facts().stuck_keys.len()
    }

    /// Records that a batch has exceeded the normal `lock_timeout`.
    pub fn record_lock_timeout(&self, now: Instant) {
        self.facts().splits_until = Some(now + SPLIT_TIME);
    }

    /// Whether a lock is known to block some event. Waiting for it again would hold up the other events.
    #[must_use]
    pub fn has_blocking_lock(&self, now: Instant) -> bool {
        let facts = self.facts();
        !facts.locked_keys.is_empty() || facts.splits_until.is_some_and(|until| now < until)
    }

    pub(super) fn set_locked(&self, key: KeyHash, is_locked: bool) {
        let locked_keys = &mut self.facts().locked_keys;
        if is_locked {
            locked_keys.insert(key);
        } else {
            locked_keys.remove(&key);
        }
    }

    pub(super) fn has_succeeded(&self, event_type: &str, since: Instant) -> bool {
        self.facts().successes.get(&hash(event_type)).is_some_and(|began| *began > since)
    }

    pub(super) fn is_bad(&self, key: KeyHash) -> bool {
        self.facts().bad_keys.contains(&key)
    }

    pub(super) fn mark_bad(&self, record: &Received) {
        let bad_keys = &mut self.facts().bad_keys;
        if bad_keys.len() >= MAX_ENTRIES {
            bad_keys.clear();
        }
        if !record.key.is_empty() {
            bad_keys.insert(key_of(record));
        }
    }

    pub(super) fn forget_bad_keys<'r>(&self, records: impl Iterator<Item = &'r Received>) {
        let bad_keys = &mut self.facts().bad_keys;
        if bad_keys.is_empty() {
            return;
        }
        for record in records {
            bad_keys.remove(&key_of(record));
        }
    }

    pub(super) fn mark_stuck(&self, key: KeyHash) {
        self.facts().stuck_keys.insert(key);
    }

    pub(super) fn forget_failure(&self, key: KeyHash) {
        self.set_locked(key, false);
        self.facts().stuck_keys.remove(&key);
    }

    /// Returns true at most once in [`RELEASE_INTERVAL`].
    pub(super) fn take_release(&self, now: Instant) -> bool {
        let next_release = &mut self.facts().next_release;
        let is_due = next_release.is_none_or(|next| next <= now);
        if is_due {
            *next_release = Some(now + RELEASE_INTERVAL);
        }
        is_due
    }

    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
