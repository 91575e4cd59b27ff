//! Pairs each published outbox row with its Kafka records, and reports the rows that are missing or out of order.

use std::collections::{BTreeMap, HashMap};

use messaging::KafkaOptions;
use outbox::kafka::StoredTopic;

use super::{
    MissingRow, Report, conflicts,
    order::{self, FirstCopy},
    report::MAX_EXAMPLES,
    retention::Partition,
    sources::{Event, Fact, Record, Row},
};
use crate::{Result, spool::Spool, stored_kafka::partitions_of_key};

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

pub(super) fn compare(
    facts: Spool<Fact>,
    topics: BTreeMap<String, Vec<Partition>>,
    rows: u64,
    layouts: &BTreeMap<String, StoredTopic>,
    kafka: &KafkaOptions,
) -> Result<Report> {
    let (names, mut topics): (Vec<String>, Vec<Vec<Partition>>) = topics.into_iter().unzip();
    let position = |row: &Row| names.partition_point(|name| *name < row.topic);
    let (mut absent, mut first_copies) = (Spool::new(rows)?, Spool::new(rows)?);
    let mut report = Report::default();

    // 1. Find the ids that have several payloads, and each row's records.
    facts.for_each_bucket(|bucket: Bucket| {
        conflicts::check(&bucket.rows, &bucket.records, &mut report);
        for row in bucket.rows {
            let copies = bucket.records.get(&row.event).map(Vec::as_slice).unwrap_or_default();
            let topic = position(&row);
            let topic_id = layouts.get(&row.topic).and_then(|layout| layout.topic_id);
            let Some(first) = FirstCopy::of(&row, topic, topic_id, copies) else {
                absent.add(row.event, &row)?;
                continue;
            };
            first_copies.add(first.aggregate_hash, &first)?;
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
            let own = partitions_of_key(&row.aggregate_id, layouts.get(&row.topic), partitions.len(), kafka);
            if row.before_adoption {
                report.marked_before_adoption += 1;
            } else if own.iter().any(|own| !partitions[*own].must_have(row.created_at, row.published_at)) {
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
        let aggregate = |copy: &FirstCopy| (copy.topic, copy.aggregate_hash);
        copies.sort_unstable_by_key(aggregate);
        copies
            .chunk_by_mut(|a, b| aggregate(a) == aggregate(b))
            .for_each(|events| order::check(events, &mut report));
        Ok(())
    })?;

    report.not_checked = report.removed_by_kafka + report.marked_before_adoption;
    report.missing_rows.sort_by_key(|row| row.outbox_id);
    report.inverted_rows.sort_by_key(|row| row.outbox_id);
    report.conflicting_ids.sort_by_key(|id| id.outbox_id);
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
}
