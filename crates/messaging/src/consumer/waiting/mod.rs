//! The rules for events that fail alone, as a state machine without I/O. `docs/design/consumers.md` has the reasons.
//!
//! Such an event **waits** in its member's memory, and the member reads on. The key's later records queue behind it, in
//! the key's **lane**. A partition's lowest waiting offset is its **held offset**, which no commit may pass.

mod evidence;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use events::Place;

use super::{
    error::Culprit,
    retry::{MAX_RETRY_DELAY, MIN_RETRY_DELAY},
    tracking::offsets_past,
};
use crate::{Offsets, Received, TopicPartition};
pub use evidence::Evidence;
use evidence::{KeyHash, key_of};

/// No event becomes a dead letter before it has waited this long.
const MIN_WAIT: Duration = Duration::from_secs(30);
/// After this time, the oldest event can become a dead letter although no event of its type succeeds.
const MAX_WAIT: Duration = Duration::from_mins(5);
const MAX_RECORDS: usize = 10_000;
const MAX_BYTES: usize = 32 * 1024 * 1024;
/// Retries can run for this long before new records get their turn.
pub(super) const RETRY_BURST: Duration = Duration::from_millis(100);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Wait { attempts: u32 },
    DeadLetter,
}

/// One member's waiting records. Dropping it forgets them, so reading must then resume at the held offsets.
pub(super) struct Waiting {
    evidence: Arc<Evidence>,
    lanes: BTreeMap<KeyHash, Lane>,
    places: BTreeSet<Place>,
    bytes: usize,
    /// The offset after the last finished batch, for each partition that has a held offset.
    read_offsets: BTreeMap<TopicPartition, i64>,
    /// Until then, retries have used their half of the time.
    next_retry_share: Option<Instant>,
    /// Every second retry goes to the event with the fewest failures, so that a brief conflict does not queue behind a
    /// lasting fault. If every retry did, a stream of new failures could starve the older ones.
    prefers_fewest_failures: bool,
}

struct Lane {
    /// Never empty.
    entries: VecDeque<Entry>,
    due_at: Instant,
    /// `None` if the first record has not failed yet.
    failure: Option<Failure>,
    attempt_began: Instant,
    /// Decided before the attempt. Otherwise, the first success after a fix would condemn an attempt from before it.
    is_last_attempt: bool,
}

impl Lane {
    fn failures(&self) -> u32 {
        self.failure.as_ref().map_or(0, |failure| failure.attempts)
    }
}

struct Entry {
    record: Received,
    read_at: Instant,
}

struct Failure {
    event_type: String,
    culprit: Culprit,
    /// When the event first failed with this culprit.
    since: Instant,
    attempts: u32,
}

impl Waiting {
    pub(super) fn new(evidence: &Arc<Evidence>) -> Self {
        Self {
            evidence: Arc::clone(evidence),
            lanes: BTreeMap::new(),
            places: BTreeSet::new(),
            bytes: 0,
            read_offsets: BTreeMap::new(),
            next_retry_share: None,
            prefers_fewest_failures: true,
        }
    }

    /// Whether no record waits, and every offset has been released.
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.is_empty() && self.read_offsets.is_empty()
    }

    /// Whether the member must stop reading.
    pub(super) fn is_full(&self) -> bool {
        self.places.len() >= MAX_RECORDS || self.bytes >= MAX_BYTES
    }

    /// Queues `record` and returns true if it must not be applied yet, because an earlier record of its key waits.
    pub(super) fn hold_back(&mut self, record: &Received, now: Instant) -> bool {
        if self.lanes.is_empty() {
            return false;
        }
        let Some(lane) = self.lanes.get(&key_of(record)) else { return false };

        let first = &lane.entries[0].record;
        if self.places.contains(&record.place()) {
            return lane.failure.is_some() && record.offset != first.offset;
        }
        // The waiting event may need this redriven predecessor in order to succeed.
        if record.first_place() < first.first_place() {
            return false;
        }

        self.insert(record, now);
        true
    }

    /// Judges a record that has failed alone. A dead letter must then be reported to [`Self::record_dead_letter`].
    pub(super) fn record_failure(
        &mut self,
        record: &Received,
        event_type: String,
        culprit: Culprit,
        now: Instant,
    ) -> Verdict {
        if record.first_place() != record.place() {
            return Verdict::DeadLetter;
        }
        self.insert(record, now);

        let key = key_of(record);
        let Some(lane) = self.lanes.get_mut(&key) else { return Verdict::DeadLetter };
        let failure = lane.failure.get_or_insert(Failure { event_type, culprit, since: now, attempts: 0 });
        if failure.culprit != culprit {
            failure.culprit = culprit;
            failure.since = now;
        }
        // With a brief lock timeout, any event can fail once while another member's batch runs.
        self.evidence.set_locked(key, culprit == Culprit::Lock && failure.attempts > 0);

        let delay = MIN_RETRY_DELAY.saturating_mul(2_u32.saturating_pow(failure.attempts));
        failure.attempts += 1;
        lane.due_at = now + delay.min(MAX_RETRY_DELAY);

        let Failure { since, attempts, .. } = *failure;
        let failed_for = lane.attempt_began.saturating_duration_since(since);
        let may_be_bad = culprit == Culprit::Event;
        if may_be_bad && lane.is_last_attempt {
            return Verdict::DeadLetter;
        }
        if may_be_bad && failed_for >= MAX_WAIT && self.is_oldest(since) && self.evidence.take_release(now) {
            return Verdict::DeadLetter;
        }
        if failed_for >= MIN_WAIT {
            self.evidence.mark_stuck(key);
        }
        Verdict::Wait { attempts }
    }

    /// Call this for every record of a committed transaction, whether it has waited or not.
    pub(super) fn record_commit<'r>(&mut self, records: impl Iterator<Item = &'r Received> + Clone) {
        self.evidence.forget_bad_keys(records.clone());
        records.for_each(|record| self.remove(record));
    }

    pub(super) fn record_dead_letter(&mut self, record: &Received) {
        self.evidence.mark_bad(record);
        self.remove(record);
    }

    /// When the next retry is due.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.lanes.values().map(|lane| lane.due_at).min()
    }

    /// Returns copies of up to `limit` records of one key, if they are due and retries have time left.
    pub(super) fn begin_retry(&mut self, limit: usize, now: Instant) -> Option<Vec<Received>> {
        if self.next_retry_share.is_some_and(|next| now < next) {
            return None;
        }
        let due = self.lanes.iter_mut().filter(|(_, lane)| lane.due_at <= now);
        let (key, lane) =
            due.min_by_key(|(_, lane)| (self.prefers_fewest_failures.then(|| lane.failures()), lane.due_at))?;
        self.prefers_fewest_failures = !self.prefers_fewest_failures;

        // A bad key's time counts from the read. If each of its events got 30 seconds of its own, a busy key would fill
        // the memory, and so stop all others.
        let is_bad_key = self.evidence.is_bad(*key);
        let is_still_bad = is_bad_key && now >= lane.entries[0].read_at + MIN_WAIT;
        let fails_alone =
            lane.failure.as_ref().is_some_and(|Failure { event_type, culprit, since, .. }| {
                *culprit == Culprit::Event
                    && now >= *since + MIN_WAIT
                    && self.evidence.has_succeeded(event_type, *since)
            });
        lane.is_last_attempt = is_still_bad || fails_alone;
        lane.attempt_began = now;

        let count = if is_bad_key || lane.failure.is_some() { 1 } else { limit.max(1) };
        Some(lane.entries.iter().take(count).map(|entry| entry.record.clone()).collect())
    }

    /// Gives new records as much time as the retry has taken.
    pub(super) fn end_retry(&mut self, began: Instant, now: Instant) {
        let with_full_share = began.checked_sub(RETRY_BURST).unwrap_or(began);
        let used_until = self.next_retry_share.map_or(with_full_share, |next| next.max(with_full_share));
        self.next_retry_share = Some(used_until + 2 * (now - began));
    }

    /// Call this if no new record is ready. Retries then need not leave time for any.
    pub(super) fn note_idle(&mut self) {
        self.next_retry_share = None;
    }

    /// The partition's held offset, once the records `applied` no longer wait.
    pub(super) fn held_offset(&self, topic: &str, partition: i32, applied: &[&Received]) -> Option<i64> {
        let place = |offset| Place { topic: topic.to_owned(), partition, offset };
        let is_applied = |offset: i64| {
            applied.iter().any(|one| one.offset == offset && one.partition == partition && one.topic == topic)
        };

        let mut offsets = self.places.range(place(i64::MIN)..=place(i64::MAX)).map(|place| place.offset);
        offsets.find(|offset| !is_applied(*offset))
    }

    /// How far the finished batches have read a partition that has a held offset.
    pub(super) fn read_offset(&self, topic: &str, partition: i32) -> Option<i64> {
        self.read_offsets.get(&TopicPartition { topic: topic.to_owned(), partition }).copied()
    }

    /// The offsets after `records`, and after everything that was read while they waited.
    pub(super) fn offsets_past<'r>(&self, records: impl IntoIterator<Item = &'r Received>) -> Offsets {
        let past = offsets_past(records);
        let past_read = past.iter().map(|(topic, partition, offset)| {
            (topic, partition, offset.max(self.read_offset(topic, partition).unwrap_or_default()))
        });
        past_read.collect()
    }

    /// Returns the offsets to commit. Each of `records` must be settled or waiting.
    pub(super) fn finish_batch(&mut self, records: &[Received]) -> Offsets {
        let past = self.offsets_past(records);
        let next_offsets = past.iter().map(|(topic, partition, read)| {
            let name = TopicPartition { topic: topic.to_owned(), partition };
            let held = self.held_offset(topic, partition, &[]);
            match held {
                Some(_) => self.read_offsets.insert(name, read),
                None => self.read_offsets.remove(&name),
            };
            (topic, partition, held.unwrap_or(read).min(read))
        });
        next_offsets.collect()
    }

    fn is_oldest(&self, since: Instant) -> bool {
        let mut failures = self.lanes.values().filter_map(|lane| lane.failure.as_ref());
        failures.all(|other| other.culprit != Culprit::Event || since <= other.since)
    }

    fn insert(&mut self, record: &Received, now: Instant) {
        if !self.places.insert(record.place()) {
            return;
        }
        self.bytes += record.bytes();

        let lane = self.lanes.entry(key_of(record)).or_insert_with(|| Lane {
            entries: VecDeque::new(),
            due_at: now,
            failure: None,
            attempt_began: now,
            is_last_attempt: false,
        });
        lane.entries.push_back(Entry { record: record.clone(), read_at: now });
    }

    fn remove(&mut self, record: &Received) {
        if self.places.is_empty() || !self.places.remove(&record.place()) {
            return;
        }
        let key = key_of(record);
        let Some(lane) = self.lanes.get_mut(&key) else { return };

        let position = lane.entries.iter().position(|entry| entry.record.offset == record.offset);
        let Some(removed) = position.and_then(|position| lane.entries.remove(position)) else { return };
        self.bytes -= removed.record.bytes();

        if position == Some(0) {
            self.evidence.forget_failure(key);
            lane.failure = None;
            lane.is_last_attempt = false;
            lane.due_at = removed.read_at;
        }
        if lane.entries.is_empty() {
            self.lanes.remove(&key);
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.lanes.keys().for_each(|key| self.evidence.forget_failure(*key));
    }
}
