//! Checks the order of one aggregate's events, also across the partitions that its key has had.
//!
//! The count in the header `outbox-after`, and then the offset, give the order in which a key's records were sent.

use std::time::SystemTime;

use messaging::layout::Predecessors;
use serde::{Deserialize, Serialize};

use super::{
    InvertedRow, Report,
    report::MAX_EXAMPLES,
    sources::{Record, Row},
};
use crate::spool::hash;

/// An event's earliest record that is still in Kafka.
#[derive(Serialize, Deserialize)]
pub(super) struct FirstCopy {
    /// The topic's index in the sorted list of topic names.
    pub(super) topic: usize,
    pub(super) aggregate_hash: u64,
    pub(super) partition: i32,
    pub(super) created_at: SystemTime,
    offset: i64,
    id: i64,
    /// The partition count in its header, or 0.
    count: u32,
    /// Where its predecessors end in other partitions.
    predecessors: Vec<(i32, i64)>,
    /// Whether the event was sent again after a cut. This record may then be a frozen publisher's, beyond that cut.
    is_repeated_after_cut: bool,
}

impl FirstCopy {
    /// Returns `None` if there are no `copies`. The records of one partition must be in offset order.
    pub(super) fn of(row: &Row, topic: usize, topic_id: Option<u128>, copies: &[Record]) -> Option<Self> {
        let header = |copy: &Record| {
            copy.after.as_ref()?.parse::<Predecessors>().ok().filter(|found| found.is_of_topic(topic_id))
        };
        let count = |copy: &Record| header(copy).map_or(0, |found| found.partitions);
        let first = copies.iter().min_by_key(|copy| (count(copy), copy.partition))?;

        Some(Self {
            topic,
            aggregate_hash: hash(&row.aggregate_id),
            partition: first.partition,
            created_at: row.created_at,
            offset: first.offset,
            id: row.event.1,
            count: count(first),
            predecessors: header(first).map(|found| found.ends).unwrap_or_default(),
            is_repeated_after_cut: copies.iter().any(|copy| count(copy) > count(first)),
        })
    }

    /// Whether a consumer holds this record back until it has applied `other`.
    fn waits_for(&self, other: &Self) -> bool {
        let covers = |&(partition, end): &(i32, i64)| {
            partition == other.partition && (other.offset < end || other.is_repeated_after_cut)
        };
        self.count > other.count && self.predecessors.iter().any(covers)
    }
}

/// Adds the out-of-order events of one aggregate to `report`.
pub(super) fn check(events: &mut [FirstCopy], report: &mut Report) {
    let moved_before = report.moved;
    events.sort_unstable_by_key(|event| event.id);
    for [older, newer] in events.array_windows() {
        if older.partition != newer.partition && !newer.waits_for(older) && !older.waits_for(newer) {
            report.moved += 1;
            add(report, InvertedRow { outbox_id: older.id, after: newer.id, moved: true });
        }
    }

    // If the headers do not link the partitions, only the records within each one have an order.
    let is_linked = report.moved == moved_before;
    let sequence = |event: &FirstCopy| (!is_linked).then_some(event.partition);
    events.sort_unstable_by_key(|event| (sequence(event), event.count, event.offset));
    for events in events.chunk_by(|a, b| sequence(a) == sequence(b)) {
        let mut highest = i64::MIN;
        for event in events {
            if event.id < highest {
                add(report, InvertedRow { outbox_id: event.id, after: highest, moved: false });
            }
            highest = highest.max(event.id);
        }
    }
}

fn add(report: &mut Report, row: InvertedRow) {
    report.inversions += 1;
    if report.inverted_rows.len() < MAX_EXAMPLES {
        report.inverted_rows.push(row);
    }
}
