//! Pairs each published outbox row with its Kafka records, and reports the rows that are missing or out of order.

use std::{
    collections::{BTreeMap, HashMap},
    time::SystemTime,
};

use serde::{Deserialize, Serialize};

use super::{
    InvertedRow, MissingRow, Report,
    report::MAX_EXAMPLES,
    retention::Partition,
    sources::{Event, Fact, Record, Row},
};
use crate::{
    Result,
    spool::{Spool, hash},
};

/// The outbox rows and Kafka records of some of the events. A bucket is small enough to fit into memory.
#[derive(Default)]
struct Bucket {
    rows: Vec<Row>,
    /// The Kafka records of each event, including duplicates. Records from one partition are in offset order.
    records: HashMap<Event, Vec<Record>>,
}

impl Extend<Fact> for Bucket {
    fn extend<I: IntoIterator<Item = Fact>>(&mut self, facts: I) {
        for fact in facts {
            match fact {
                Fact::Row(row) => self.rows.push(row),
                Fact::Record(record) => self.records.entry(record.event).or_default().push(record),
                Fact::KeyUse(_) => {}
            }
        }
    }
}

/// An event's earliest record that is still in Kafka. The order of the fields matters: the derived `Ord` groups the
/// records by aggregate and then sorts them by offset.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct FirstCopy {
    /// The topic's index in the sorted list of topic names.
    topic: usize,
    partition: i32,
    aggregate_hash: u64,
    offset: i64,
    id: i64,
    created_at: SystemTime,
}

pub(super) fn compare(
    facts: Spool<Fact>,
    topics: BTreeMap<String, Vec<Partition>>,
    rows: u64,
    partitioner: messaging::Partitioner,
) -> Result<Report> {
    let (names, mut topics): (Vec<String>, Vec<Vec<Partition>>) = topics.into_iter().unzip();
    let position = |row: &Row| names.partition_point(|name| *name < row.topic);
    let (mut absent, mut first_copies) = (Spool::new(rows)?, Spool::new(rows)?);
    let mut report = Report::default();

    // 1. Find each row's records.
    facts.for_each_bucket(|bucket: Bucket| {
        for row in bucket.rows {
            let Some(copies @ [first, ..]) = bucket.records.get(&row.event).map(Vec::as_slice) else {
                absent.add(row.event, &row)?;
                continue;
            };
            let (topic, aggregate_hash) = (position(&row), hash(&row.aggregate_id));
            let (partition, offset, id, created_at) =
                (first.partition, first.offset, row.event.1, row.created_at);
            first_copies.add(
                aggregate_hash,
                &FirstCopy { topic, partition, aggregate_hash, offset, id, created_at },
            )?;
            let Some(same) = copies.iter().find(|copy| copy.content == row.content) else {
                report.add_missing(row, true);
                continue;
            };
            report.verified += 1;
            if let Some(partition) = topics[topic].get_mut(same.partition as usize) {
                partition.retains(row.published_at);
            }
        }
        Ok(())
    })?;

    // 2. Decide for each row without a record whether it is missing or cannot be checked. Retention can have deleted
    // the record only if the row is older than the records that remain in its Kafka partition. Step 1 has found the
    // oldest remaining record of each partition.
    absent.for_each_bucket(|rows: Vec<Row>| {
        for row in rows {
            let partitions = &topics[position(&row)];
            let own = || &partitions[partitioner.partition_of(row.aggregate_id.as_bytes(), partitions.len())];
            if row.before_adoption {
                report.marked_before_adoption += 1;
            } else if !partitions.is_empty() && !own().must_have(row.created_at, row.published_at) {
                report.removed_by_kafka += 1;
            } else {
                report.add_missing(row, false);
            }
        }
        Ok(())
    })?;

    // 3. Check that each aggregate's events are in id order. Skip an event if Kafka may have removed its first record.
    // The remaining record could be a duplicate, and duplicates are allowed to be out of order.
    first_copies.for_each_bucket(|mut copies: Vec<FirstCopy>| {
        copies.retain(|copy| {
            let partition = topics[copy.topic].get(copy.partition as usize);
            partition.is_some_and(|partition| !partition.may_have_removed(copy.created_at))
        });
        copies.sort_unstable();
        let aggregate = |copy: &FirstCopy| (copy.topic, copy.partition, copy.aggregate_hash);
        copies.chunk_by(|a, b| aggregate(a) == aggregate(b)).for_each(|events| report.add_inversions(events));
        Ok(())
    })?;

    report.not_checked = report.removed_by_kafka + report.marked_before_adoption;
    report.missing_rows.sort_by_key(|row| row.outbox_id);
    report.inverted_rows.sort_by_key(|row| row.outbox_id);
    Ok(report)
}

impl Report {
    fn add_missing(&mut self, row: Row, differs: bool) {
        let Row { event: (event_id, outbox_id), topic, aggregate_id, published_at: at, .. } = row;
        self.missing += 1;
        let (first, last) = self.missing_between.unwrap_or((at, at));
        self.missing_between = Some((first.min(at), last.max(at)));
        if self.missing_rows.len() < MAX_EXAMPLES {
            self.missing_rows.push(MissingRow { outbox_id, event_id, topic, aggregate_id, differs });
        }
    }

    /// Adds to the report each event that follows an event with a higher outbox id. `events` must belong to one
    /// aggregate and be in offset order.
    fn add_inversions(&mut self, events: &[FirstCopy]) {
        let mut highest = i64::MIN;
        for event in events {
            if event.id < highest {
                self.inversions += 1;
                if self.inverted_rows.len() < MAX_EXAMPLES {
                    self.inverted_rows.push(InvertedRow { outbox_id: event.id, after: highest });
                }
            }
            highest = highest.max(event.id);
        }
    }
}
