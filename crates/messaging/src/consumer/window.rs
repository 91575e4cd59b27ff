//! The records that a keyed consumer has read, and whose offsets it has not stored yet.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    hash::{BuildHasher, RandomState},
};

use crate::{Offsets, verbatim::Verbatim};

/// The limits for records that are waiting or being handled.
const MAX_OPEN_RECORDS: usize = 5_000;
const MAX_OPEN_BYTES: usize = 8 << 20;
/// The limit for all records. Of one that is finished behind an open record, only the proof is kept.
const MAX_RECORDS: usize = 100_000;

/// The proof of each record by its offset, or `None` while the record is open.
type Partition<P> = BTreeMap<i64, Option<P>>;

pub(super) struct Window<P> {
    /// For each key with a record that is being handled, the records behind that one.
    queues: HashMap<u64, VecDeque<Verbatim>>,
    topics: BTreeMap<String, BTreeMap<i32, Partition<P>>>,
    hasher: RandomState,
    records: usize,
    open_records: usize,
    open_bytes: usize,
}

/// The finished records at the start of each partition.
pub(super) struct Finished<P> {
    pub(super) next_offsets: Offsets,
    pub(super) proofs: Vec<P>,
}

impl<P> Window<P> {
    pub(super) fn new() -> Self {
        Self {
            queues: HashMap::new(),
            topics: BTreeMap::new(),
            hasher: RandomState::new(),
            records: 0,
            open_records: 0,
            open_bytes: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.open_records >= MAX_OPEN_RECORDS
            || self.open_bytes >= MAX_OPEN_BYTES
            || self.records >= MAX_RECORDS
    }

    /// Returns the record if it can be handled at once.
    pub(super) fn add(&mut self, record: Verbatim) -> Option<Verbatim> {
        // Kafka can deliver a record again after its partition was paused or restarted.
        if self.partition(&record).contains_key(&record.offset) {
            return None;
        }
        self.partition(&record).insert(record.offset, None);
        self.records += 1;
        self.open_records += 1;
        self.open_bytes += record.bytes();
        let key = self.key(&record);
        if let Some(queue) = self.queues.get_mut(&key) {
            queue.push_back(record);
            return None;
        }
        self.queues.insert(key, VecDeque::new());
        Some(record)
    }

    /// Returns the next record with the same key.
    pub(super) fn finish(&mut self, record: &Verbatim, proof: P) -> Option<Verbatim> {
        self.partition(record).insert(record.offset, Some(proof));
        self.open_records -= 1;
        self.open_bytes -= record.bytes();
        let key = self.key(record);
        let next = self.queues.get_mut(&key)?.pop_front();
        if next.is_none() {
            self.queues.remove(&key);
        }
        next
    }

    pub(super) fn take_finished(&mut self) -> Finished<P> {
        let mut next_offsets = Vec::new();
        let mut proofs = Vec::new();
        for (topic, partitions) in &mut self.topics {
            for (number, partition) in partitions {
                let mut next = None;
                while let Some(first) = partition.first_entry().filter(|first| first.get().is_some()) {
                    next = Some(first.key() + 1);
                    proofs.extend(first.remove());
                }
                next_offsets.extend(next.map(|offset| (topic.as_str(), *number, offset)));
            }
        }
        self.records -= proofs.len();
        Finished { next_offsets: next_offsets.into_iter().collect(), proofs }
    }

    fn partition(&mut self, record: &Verbatim) -> &mut Partition<P> {
        self.topics.entry(record.topic.clone()).or_default().entry(record.partition).or_default()
    }

    /// A record with a null key has no order, so it gets a queue of its own. A collision only joins two queues.
    fn key(&self, record: &Verbatim) -> u64 {
        let position = record.omissions.has_null_key.then(|| record.place());
        self.hasher.hash_one((&record.topic, &record.key, position))
    }
}
