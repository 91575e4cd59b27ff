//! Searches a topic for signs that an outbox has used a higher partition count than the one that it has stored. A
//! restore of the outbox's database can cause that.

use std::{
    collections::BTreeSet,
    ops::{ControlFlow, Range},
    time::{Duration, Instant},
};

use events::header;
use rdkafka::error::RDKafkaErrorCode::TopicAuthorizationFailed;

use super::Layout;
use crate::{
    Error, KafkaOptions, Received, admin,
    reader::{Isolation, read_ranges},
};

/// The number of offsets that are read at each end of a partition.
const OFFSETS_PER_END: i64 = 200;

/// The outbox whose records are wanted.
#[derive(Debug, Clone)]
pub struct Writer {
    /// The outbox's name, as in the header `outbox-source`.
    pub name: String,
    /// Connector mode's records have no `outbox-source`, so only `outbox-after` identifies them.
    pub is_connector: bool,
}

/// How much of a sample could be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// The oldest and the newest records of every partition were read.
    Complete,
    /// The ACLs deny Read on the topic.
    Denied,
    /// The time ran out. Another attempt may succeed.
    TimedOut,
}

/// What the oldest and the newest records of a topic show about one outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// Whether a partition beyond the stored count has any record. Finding that out needs no Read.
    pub has_records_beyond: bool,
    /// Whether one of the outbox's own records was found there.
    pub has_own_records_beyond: bool,
    /// The counts in the `outbox-after` headers of its own records, in all partitions.
    pub header_counts: BTreeSet<u32>,
    /// The findings above are true even if the sample is incomplete.
    pub coverage: Coverage,
}

impl Sample {
    /// Whether the outbox has published with a count above `stored_partitions`.
    #[must_use]
    pub fn exceeds(&self, stored_partitions: usize) -> bool {
        self.has_own_records_beyond
            || self.header_counts.last().is_some_and(|count| *count as usize > stored_partitions)
    }

    fn add(&mut self, record: &Received, layout: &Layout, writer: &Writer) {
        let predecessors = record.predecessors().filter(|found| found.is_of_topic(layout.topic_id));
        let is_own = match record.header(header::OUTBOX_SOURCE) {
            Some(source) => source == writer.name,
            None => writer.is_connector && predecessors.is_some(),
        };
        // The outbox has not chosen the partition of a redriven copy.
        if is_own && record.header(header::REDRIVEN_FROM).is_none() {
            self.has_own_records_beyond |= record.partition as usize >= layout.partitions;
            self.header_counts.extend(predecessors.map(|found| found.partitions));
        }
    }
}

/// Reads the oldest and the newest records of every partition of `topic`. `timeout` applies to each request for
/// offsets, and to each of the two reads.
///
/// # Errors
/// Returns an error if the topic's offsets cannot be fetched.
pub async fn sample(
    options: &KafkaOptions,
    topic: &str,
    layout: &Layout,
    writer: &Writer,
    timeout: Duration,
) -> Result<Sample, Error> {
    let ranges = admin::offsets(options, topic, timeout).await?;
    let mut sample = Sample {
        has_records_beyond: ranges.iter().skip(layout.partitions).any(|range| !range.is_empty()),
        has_own_records_beyond: false,
        header_counts: BTreeSet::new(),
        coverage: Coverage::Complete,
    };
    let (newest, oldest): (Vec<_>, Vec<_>) = ranges.into_iter().map(newest_and_oldest).unzip();

    let (options, topic, layout, writer) =
        (options.clone(), topic.to_owned(), layout.clone(), writer.clone());
    let read = move || {
        for ranges in [newest, oldest] {
            let deadline = Instant::now() + timeout;
            // An aborted record also shows which count was used, and an open transaction must not delay the check.
            let result = read_ranges(&options, &topic, &ranges, Isolation::Uncommitted, timeout, |record| {
                sample.add(&record, &layout, &writer);
                if Instant::now() < deadline { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            sample.coverage = match result {
                Ok(()) if Instant::now() < deadline => continue,
                Err(Error::Kafka { source, .. })
                    if source.rdkafka_error_code() == Some(TopicAuthorizationFailed) =>
                {
                    Coverage::Denied
                }
                Ok(()) | Err(_) => Coverage::TimedOut,
            };
            break;
        }
        sample
    };
    Ok(tokio::task::spawn_blocking(read).await?)
}

/// The two ranges do not overlap.
fn newest_and_oldest(Range { start, end }: Range<i64>) -> (Range<i64>, Range<i64>) {
    let boundary = start.max(end - OFFSETS_PER_END);
    (boundary..end, start..boundary.min(start + OFFSETS_PER_END))
}
