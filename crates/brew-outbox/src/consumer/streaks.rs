//! Decides whether an event that fails alone becomes a dead letter in a consumer that drains its topics. No later
//! success can be awaited there.
//!
//! A dead letter needs an operator, whereas a retry heals by itself. Failures that look like an **outage** of an event
//! type are therefore retried.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher, RandomState},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use events::{Envelope, Place};
use messaging::consumer::{ApplyError, ErrorKind};
use telemetry::Reason;

/// An event type has an outage once this many keys have failed in a row.
const OUTAGE_KEYS: usize = 5;
/// An outage still yields one dead letter in this time, because its events may all be bad.
const RELEASE_INTERVAL: Duration = Duration::from_mins(1);
/// The longest delay between two retries is ten seconds. A key without a later retry has moved to another process.
const STUCK_FOR: Duration = Duration::from_secs(15);
/// The limit for remembered keys, and for remembered event types.
const MAX_ENTRIES: usize = 10_000;

type KeyHash = u64;

#[derive(Default)]
pub(super) struct Streaks(Mutex<Failures>);

impl Streaks {
    pub(super) fn failures(&self) -> MutexGuard<'_, Failures> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Converts the error of an event that has failed alone, so that the consumer loop dead-letters or retries it.
    pub(super) fn judge(&self, event: &Envelope, place: &Place, error: ApplyError) -> ApplyError {
        match self.failures().record_failure(event, place, Instant::now()) {
            Verdict::DeadLetter => ApplyError { kind: ErrorKind::Data, ..error },
            Verdict::Retry => {
                let event_type = &event.event_type;
                let text =
                    format!("every recent event of the type {event_type:?} has failed: {}", error.reason);
                ApplyError { kind: ErrorKind::Unavailable, reason: Reason::plain(text), ..error }
            }
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    DeadLetter,
    Retry,
}

#[derive(Default)]
pub(super) struct Failures {
    hasher: RandomState,
    /// The keys that got a dead letter, and have had no success since.
    bad_keys: HashSet<KeyHash>,
    /// By the hash of the event type.
    streaks: HashMap<u64, Streak>,
    /// When each key that waits for the end of an outage last failed.
    stuck_keys: HashMap<KeyHash, Instant>,
}

/// The dead letters of one event type since its last success. Each is of another key.
struct Streak {
    dead_letters: usize,
    /// `None` until the outage starts.
    next_release: Option<Instant>,
}

impl Failures {
    /// Whether the event's key already has a dead letter.
    pub(super) fn has_bad_key(&self, event: &Envelope, place: &Place) -> bool {
        self.bad_keys.contains(&self.key_of(event, place))
    }

    /// Call this only for a new event, because a duplicate does not reach the handler.
    pub(super) fn record_success(&mut self, event: &Envelope, place: &Place) {
        if self.bad_keys.is_empty() && self.streaks.is_empty() {
            return;
        }

        let key = self.key_of(event, place);
        self.bad_keys.remove(&key);
        self.stuck_keys.remove(&key);
        self.streaks.remove(&self.hasher.hash_one(&event.event_type));
    }

    fn record_failure(&mut self, event: &Envelope, place: &Place, now: Instant) -> Verdict {
        // A bad key does not show an outage. In the shop, all cancellations may belong to orders that failed.
        let key = self.key_of(event, place);
        if self.bad_keys.contains(&key) {
            return Verdict::DeadLetter;
        }
        if self.bad_keys.len().max(self.streaks.len()) >= MAX_ENTRIES {
            self.bad_keys.clear();
            self.streaks.clear();
        }

        let event_type = self.hasher.hash_one(&event.event_type);
        let streak = self.streaks.entry(event_type).or_insert(Streak { dead_letters: 0, next_release: None });
        if streak.dead_letters + 1 >= OUTAGE_KEYS {
            let next_release = streak.next_release.get_or_insert(now + RELEASE_INTERVAL);
            if now < *next_release {
                self.stuck_keys.insert(key, now);
                return Verdict::Retry;
            }
            *next_release = now + RELEASE_INTERVAL;
        }

        streak.dead_letters += 1;
        self.bad_keys.insert(key);
        Verdict::DeadLetter
    }

    /// A released key still counts for a while, so that the alert does not end between two events of one outage.
    pub(super) fn count_stuck_keys(&mut self, now: Instant) -> usize {
        self.stuck_keys.retain(|_, failed_at| now < *failed_at + STUCK_FOR);
        self.stuck_keys.len()
    }

    /// Records without a key are unrelated, so each position counts as a key.
    fn key_of(&self, event: &Envelope, place: &Place) -> KeyHash {
        let position = event.aggregate_id.is_empty().then_some((place.partition, place.offset));
        self.hasher.hash_one((&place.topic, &event.aggregate_id, position))
    }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    struct Scene {
        failures: Failures,
        now: Instant,
        offset: i64,
    }

    impl Scene {
        fn new() -> Self {
            Self { failures: Failures::default(), now: Instant::now(), offset: 0 }
        }

        fn next_place(&mut self) -> Place {
            self.offset += 1;
            Place { topic: "orders".to_owned(), partition: 0, offset: self.offset }
        }

        fn fail(&mut self, event_type: &str, key: impl ToString) -> Verdict {
            let place = self.next_place();
            self.failures.record_failure(&event(event_type, key), &place, self.now)
        }

        fn apply(&mut self, event_type: &str, key: impl ToString) {
            let place = self.next_place();
            self.failures.record_success(&event(event_type, key), &place);
        }
    }

    fn event(event_type: &str, key: impl ToString) -> Envelope {
        let envelope = inbox::envelope_by_event_id("id", |_| Some("1"), None).unwrap();
        Envelope { event_type: event_type.to_owned(), aggregate_id: key.to_string(), ..envelope }
    }

    #[test]
    fn outage_yields_one_dead_letter_a_minute_until_its_type_succeeds() {
        let mut scene = Scene::new();
        let mut key = 0;
        for _second in 0..600 {
            scene.apply("created", "other");
            while scene.fail("confirmed", key) == DeadLetter {
                key += 1;
            }
            assert!(scene.failures.count_stuck_keys(scene.now) > 0);
            scene.now += Duration::from_secs(1);
        }
        assert_eq!(key, 4 + 9);

        scene.apply("confirmed", key);
        assert_eq!(scene.failures.count_stuck_keys(scene.now), 0);
        assert_eq!(scene.fail("confirmed", key + 1), DeadLetter);
    }

    #[test]
    fn later_events_of_bad_keys_start_no_outage() {
        let mut scene = Scene::new();
        for key in 0..100 {
            assert_eq!(scene.fail("created", key), DeadLetter);
            assert_eq!(scene.fail("cancelled", key), DeadLetter);
            scene.apply("created", "other");
        }
    }

    #[test]
    fn healed_keys_and_null_keys_count_towards_an_outage() {
        for keys in [["a", "b", "c", "d", "e"], [""; 5]] {
            let mut scene = Scene::new();
            for key in keys {
                scene.fail("created", key);
                scene.apply("created", key);
            }

            let verdicts = keys.map(|key| scene.fail("created", key));
            assert_eq!(verdicts, [DeadLetter, DeadLetter, DeadLetter, DeadLetter, Retry]);
        }
    }

    /// Whatever else fails, a stream stalls only for five keys of one type in a row, and then for a minute at most.
    #[test]
    fn every_failing_event_is_passed_in_bounded_time() {
        for seed in 0..100 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut scene = Scene::new();
            let failure_rate = random.f32();
            let mut failures_in_a_row = [0; 3];
            for _ in 0..500 {
                let kind = random.usize(0..3);
                let key = random.u8(0..50);
                if random.f32() > failure_rate {
                    scene.apply(&kind.to_string(), key);
                    failures_in_a_row[kind] = 0;
                    continue;
                }

                failures_in_a_row[kind] += 1;
                let started = scene.now;
                while scene.fail(&kind.to_string(), key) == Retry {
                    assert!(failures_in_a_row[kind] >= OUTAGE_KEYS, "seed {seed}");
                    scene.now += Duration::from_secs(5);
                    assert!(scene.now <= started + RELEASE_INTERVAL, "seed {seed}");
                }
            }
        }
    }
}
