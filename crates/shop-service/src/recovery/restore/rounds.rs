//! Divides the reading of one topic into **rounds**, so that a moved key's record comes after its predecessors.
//!
//! A round stops each partition at the first record whose predecessors an earlier round has not read. A later round
//! goes on from there. Each cut after the checkpoint therefore costs one more round.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use messaging::{Error, Offsets, Received, reader::RangeReader};

pub(super) struct Rounds {
    topic: String,
    topic_id: Option<u128>,
    /// What the finished rounds have left to read in each partition.
    unread: BTreeMap<i32, Range<i64>>,
    stops: BTreeMap<i32, Stop>,
    /// The ends that have made partitions wait for each other. No outbox writes such headers.
    ignored: BTreeSet<(i32, i64)>,
}

/// The record at which a partition waits.
struct Stop {
    offset: i64,
    awaited: (i32, i64),
}

impl Rounds {
    /// Plans to read `topic` from the offsets `from` up to but excluding `to`.
    pub(super) fn new(topic: &str, topic_id: Option<u128>, from: &Offsets, to: &Offsets) -> Self {
        let ends = to.iter().filter(|(name, ..)| *name == topic);
        let unread = ends.map(|(_, partition, end)| (partition, from.get(topic, partition)..end)).collect();
        Self { topic: topic.to_owned(), topic_id, unread, stops: BTreeMap::new(), ignored: BTreeSet::new() }
    }

    /// Begins a round, and returns its first offsets. A partition that still waits gets `i64::MAX`. Returns `None` once
    /// everything is read.
    pub(super) fn next_starts(&mut self) -> Option<Offsets> {
        loop {
            let mut stops = std::mem::take(&mut self.stops);
            stops.retain(|_, stop| !self.is_passed(stop.awaited));
            self.stops = stops;

            let is_open = |partition: &i32| !self.stops.contains_key(partition);
            if self.unread.iter().any(|(partition, range)| is_open(partition) && !range.is_empty()) {
                let starts = self.unread.iter().map(|(partition, range)| {
                    (self.topic.as_str(), *partition, if is_open(partition) { range.start } else { i64::MAX })
                });
                return Some(starts.collect());
            }
            self.ignored.insert(self.stops.values().next()?.awaited);
        }
    }

    /// Returns the next records of `reader` that this round may apply, or `None` at its end.
    pub(super) async fn next_batch(
        &mut self,
        reader: &mut RangeReader,
    ) -> Result<Option<Vec<Received>>, Error> {
        while let Some(mut records) = reader.next_batch().await? {
            records.retain(|record| self.admit(record));
            if !records.is_empty() {
                return Ok(Some(records));
            }
        }
        Ok(None)
    }

    fn admit(&mut self, record: &Received) -> bool {
        if self.stops.contains_key(&record.partition) {
            return false;
        }
        let mut ends = record.predecessors_in(self.topic_id).into_iter().flat_map(|found| found.ends);
        let Some(awaited) = ends.find(|end| !self.is_passed(*end)) else { return true };
        self.stops.insert(record.partition, Stop { offset: record.offset, awaited });
        false
    }

    /// Ends a round that has read up to `ends`.
    pub(super) fn finish(&mut self, ends: &Offsets) {
        for (partition, range) in &mut self.unread {
            let stop = self.stops.get(partition).map(|stop| stop.offset);
            range.start = range.start.max(stop.unwrap_or(ends.get(&self.topic, *partition)));
        }
    }

    /// The check cannot wait for a record that it will not read.
    fn is_passed(&self, (partition, end): (i32, i64)) -> bool {
        self.unread.get(&partition).is_none_or(|range| range.start >= end.min(range.end))
            || self.ignored.contains(&(partition, end))
    }
}
