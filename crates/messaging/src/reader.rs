//! Topic readers for checks, benchmarks and tests. They neither join a consumer group nor commit offsets.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{ControlFlow, Range},
    time::{Duration, Instant},
};

use rdkafka::{
    Message as _, Offset, TopicPartitionList,
    consumer::Consumer as _,
    error::{KafkaError, RDKafkaErrorCode},
    message::BorrowedMessage,
};
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use crate::{
    Error, KafkaOptions, Offsets, Received, admin,
    login::Login,
    plain_client::{self, Plain},
};
pub use crate::{end_offsets::Ends, expired::first_timestamps, record_ends::record_ends};

/// The longest wait for a record in one poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(20);
const PEEK_TIMEOUT: Duration = Duration::from_secs(3);

/// Why [`peek`] may have no answer.
pub const PEEK_PROBLEM: &str = "the broker is slow, or an open transaction hides the unread records";

const READ_FAILED: &str = "failed to read a partition";

/// Whether a reader also gets the records of open and aborted transactions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Isolation {
    Committed,
    Uncommitted,
}

/// Reads every record that `topic` has now, partition by partition in offset order. Returns only committed records, and
/// waits for open transactions to commit or abort.
///
/// # Errors
/// Returns an error if the topic does not exist or a Kafka request fails. Returns [`Error::EndNotReached`] if it has
/// not reached the end and has waited longer than `timeout` for the next record.
pub async fn read_all(
    options: &KafkaOptions,
    topic: &str,
    timeout: Duration,
) -> Result<Vec<Received>, Error> {
    let visit = |all: &mut BTreeMap<i32, Vec<Received>>, record: Received| {
        all.entry(record.partition).or_default().push(record);
    };
    let all = fold(options, topic, timeout, BTreeMap::new(), visit).await?;
    Ok(all.into_values().flatten().collect())
}

/// Calls `visit` for every record that `topic` has now, and returns the final `state`. Unlike [`read_all`], this works
/// for topics that do not fit in memory. Each partition is read in offset order, but partitions are interleaved.
pub async fn fold<T: Send + 'static>(
    options: &KafkaOptions,
    topic: &str,
    timeout: Duration,
    state: T,
    mut visit: impl FnMut(&mut T, Received) + Send + 'static,
) -> Result<T, Error> {
    let ranges = admin::offsets(options, topic, timeout).await?;
    let visit_all = move |state: &mut T, record| {
        visit(state, record);
        ControlFlow::Continue(())
    };
    fold_ranges(options, topic, ranges, timeout, state, visit_all).await
}

/// Consecutive records of one partition, as returned by [`read_from`].
#[derive(Debug, Default)]
pub struct PartitionChunk {
    /// The records, in offset order.
    pub records: Vec<Received>,
    /// Whether reading stopped at the `max_bytes` limit of [`read_from`]. If so, the partition may have more records.
    pub more: bool,
    bytes: usize,
}

/// Reads the committed records of one partition from `offset` to its current end. Stops early once the payloads that it
/// has read total `max_bytes` or more.
///
/// If `offset` is beyond the partition's end, the topic must have been deleted and created again. Reading then starts
/// at the beginning of the partition.
pub async fn read_from(
    options: &KafkaOptions,
    topic: &str,
    (partition, offset): (usize, i64),
    max_bytes: usize,
    timeout: Duration,
) -> Result<PartitionChunk, Error> {
    let mut ranges = admin::offsets(options, topic, timeout).await?;
    for (number, range) in ranges.iter_mut().enumerate() {
        if number != partition {
            range.start = range.end;
        } else if offset <= range.end {
            range.start = range.start.max(offset);
        }
    }
    let visit = move |chunk: &mut PartitionChunk, record: Received| {
        chunk.bytes += record.payload.len();
        chunk.records.push(record);
        chunk.more = chunk.bytes >= max_bytes;
        if chunk.more { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    fold_ranges(options, topic, ranges, timeout, PartitionChunk::default(), visit).await
}

/// Reads the committed records of a topic between two sets of offsets, in bounded memory.
pub struct RangeReader {
    records: mpsc::Receiver<Vec<Received>>,
    /// The task that reads the topic. After the `records` receiver is dropped, the task stops at its next batch.
    task: Option<JoinHandle<Result<(), Error>>>,
}

impl RangeReader {
    const BATCH: usize = 200;
    const BATCH_BYTES: usize = 1 << 20;
    /// How long to wait for the next record. A crashed publisher's open Kafka transaction blocks the reader until
    /// `transaction.timeout.ms` expires, so this wait must be longer. Brew's outbox relay sets `transaction.timeout.ms`
    /// to `send_deadline_cap_ms` plus 5 seconds, which is 25 seconds by default.
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Starts reading `topic` in the background, from the offsets `from` up to but excluding `to`. Needs a tokio
    /// runtime.
    #[must_use]
    pub fn new(options: &KafkaOptions, topic: &str, from: &Offsets, to: &Offsets) -> Self {
        let (sender, records) = mpsc::channel(1);
        let ranges = from.ranges_to(to, topic);
        let options = options.clone();
        let topic = topic.to_owned();
        let read = move || {
            let mut batch = Vec::new();
            let mut bytes = 0;
            let result =
                read_ranges(&options, &topic, &ranges, Isolation::Committed, Self::TIMEOUT, |record| {
                    bytes += record.bytes();
                    batch.push(record);
                    if batch.len() < Self::BATCH && bytes < Self::BATCH_BYTES {
                        return ControlFlow::Continue(());
                    }
                    bytes = 0;
                    sender
                        .blocking_send(std::mem::take(&mut batch))
                        .map_or(ControlFlow::Break(()), ControlFlow::Continue)
                });
            if !batch.is_empty() {
                let _reader_may_be_gone = sender.blocking_send(batch);
            }
            result
        };
        Self { records, task: Some(tokio::task::spawn_blocking(read)) }
    }

    /// The next records, in offset order within each partition, or `None` at the end.
    pub async fn next_batch(&mut self) -> Result<Option<Vec<Received>>, Error> {
        if let Some(batch) = self.records.recv().await {
            return Ok(Some(batch));
        }
        if let Some(task) = self.task.take() {
            task.await??;
        }
        Ok(None)
    }
}

/// Whether a committed record lies between two sets of offsets. A consumer can stay behind transaction markers and
/// aborted records indefinitely, so a lag alone does not show that. Returns `None` for [`PEEK_PROBLEM`].
pub async fn peek(
    options: &KafkaOptions,
    topic: &str,
    from: &Offsets,
    to: &Offsets,
) -> Result<Option<bool>, Error> {
    match first_record(options, topic, from, to).await {
        Err(Error::EndNotReached { .. }) => Ok(None),
        found => Ok(Some(found?.is_some())),
    }
}

/// Returns the record that [`peek`] finds. Fails with [`Error::EndNotReached`] for [`PEEK_PROBLEM`].
pub async fn first_record(
    options: &KafkaOptions,
    topic: &str,
    from: &Offsets,
    to: &Offsets,
) -> Result<Option<Received>, Error> {
    let stop_at_first = |found: &mut Option<Received>, record| {
        *found = Some(record);
        ControlFlow::Break(())
    };
    fold_ranges(options, topic, from.ranges_to(to, topic), PEEK_TIMEOUT, None, stop_at_first).await
}

/// Calls `visit` for the records in `ranges` until it returns `ControlFlow::Break`. `ranges` has one offset range per
/// partition. `visit` runs on a thread where it may block.
pub(crate) async fn fold_ranges<T: Send + 'static>(
    options: &KafkaOptions,
    topic: &str,
    ranges: Vec<Range<i64>>,
    timeout: Duration,
    mut state: T,
    mut visit: impl FnMut(&mut T, Received) -> ControlFlow<()> + Send + 'static,
) -> Result<T, Error> {
    let (options, topic) = (options.clone(), topic.to_owned());
    let read = move || {
        read_ranges(&options, &topic, &ranges, Isolation::Committed, timeout, |record| {
            visit(&mut state, record)
        })?;
        Ok(state)
    };
    tokio::task::spawn_blocking(read).await?
}

/// Calls `visit` for each new record of `topic` until `shutdown`. `visit` runs on a separate thread, and receives every
/// record that is written after this function returns.
///
/// # Errors
/// Returns an error if a Kafka request fails, or [`Error::BrokerAway`] if no broker responds within `timeout`. The
/// returned task fails on a fatal librdkafka error.
pub async fn follow(
    options: &KafkaOptions,
    topic: &str,
    timeout: Duration,
    mut visit: impl FnMut(Received) + Send + 'static,
    shutdown: CancellationToken,
) -> Result<JoinHandle<Result<(), Error>>, Error> {
    let ends = admin::offsets(options, topic, timeout).await?;
    let (consumer, mut login) =
        assigned_consumer(options, topic, Isolation::Committed, ends.iter().map(|range| Some(range.end)))?;
    Ok(tokio::task::spawn_blocking(move || {
        while !shutdown.is_cancelled() {
            login.update(consumer.client());
            match consumer.poll(POLL_TIMEOUT) {
                Some(Ok(message)) => visit(Received::from_message(&message)),
                Some(Err(error)) => fail_if_fatal(error)?,
                None => {}
            }
        }
        Ok(())
    }))
}

/// Creates a consumer that reads partition `n` from the `n`th offset of `starts`. Partitions with `None` are not
/// assigned.
fn assigned_consumer(
    options: &KafkaOptions,
    topic: &str,
    isolation: Isolation,
    starts: impl Iterator<Item = Option<i64>>,
) -> Result<(Plain, Login), Error> {
    let mut config = options.client("brew-reader");
    config.set("group.id", "brew-reader").set("enable.auto.commit", "false");
    let level = if isolation == Isolation::Committed { "read_committed" } else { "read_uncommitted" };
    config.set("isolation.level", level).set("fetch.wait.max.ms", "50");
    // If retention deletes the start offset before it is read, continue at the oldest remaining record.
    config.set("auto.offset.reset", "earliest");
    // Keep the prefetch queue small. After a database restart or restore, the services of Brew's example shop use this
    // reader to compare their databases with Kafka. The default queue size of 64 MB would exceed those services' memory
    // limits.
    config
        .set("queued.max.messages.kbytes", "2048")
        // The limit in bytes counts only values, and a dead letter can consist mostly of headers.
        .set("queued.min.messages", "2000")
        // One fetch can exceed both limits, and its compressed records take many times their size in the queue.
        .set("fetch.message.max.bytes", "32768")
        .set("fetch.queue.backoff.ms", "5");
    let (consumer, login) = plain_client::create(options, &config)?;
    let mut list = TopicPartitionList::new();
    for (partition, first_offset) in (0_i32..).zip(starts) {
        let Some(first_offset) = first_offset else { continue };
        list.add_partition_offset(topic, partition, Offset::Offset(first_offset))
            .map_err(Error::kafka("failed to assign a partition"))?;
    }
    consumer.assign(&list).map_err(Error::kafka("failed to assign partitions"))?;
    Ok((consumer, login))
}

/// Calls `visit` for each record in `ranges`, which has one offset range per partition. All partitions are read
/// together, because reading them one by one would cost `fetch.wait.max.ms` for each partition.
pub(crate) fn read_ranges(
    options: &KafkaOptions,
    topic: &str,
    ranges: &[Range<i64>],
    isolation: Isolation,
    timeout: Duration,
    mut visit: impl FnMut(Received) -> ControlFlow<()>,
) -> Result<(), Error> {
    read_messages(options, topic, ranges, isolation, timeout, |message| {
        visit(Received::from_message(message))
    })
}

/// Like [`read_ranges`], with librdkafka's own records, which have timestamps.
pub(crate) fn read_messages(
    options: &KafkaOptions,
    topic: &str,
    ranges: &[Range<i64>],
    isolation: Isolation,
    timeout: Duration,
    mut visit: impl FnMut(&BorrowedMessage<'_>) -> ControlFlow<()>,
) -> Result<(), Error> {
    if ranges.iter().all(Range::is_empty) {
        return Ok(());
    }
    let first_offset_of = |range: &Range<i64>| (!range.is_empty()).then_some(range.start);
    let (consumer, mut login) =
        assigned_consumer(options, topic, isolation, ranges.iter().map(first_offset_of))?;
    let partitions = (0_i32..).zip(ranges).filter(|(_, range)| !range.is_empty());
    let mut unfinished: BTreeSet<i32> = partitions.map(|(partition, _)| partition).collect();
    let end = |partition: i32| {
        usize::try_from(partition).ok().and_then(|index| ranges.get(index)).map_or(0, |range| range.end)
    };
    let mut deadline = Instant::now() + timeout;
    let mut last_error = None;
    while !unfinished.is_empty() {
        login.update(consumer.client());
        match consumer.poll(POLL_TIMEOUT) {
            Some(Ok(message)) => {
                last_error = None;
                let (partition, offset) = (message.partition(), message.offset());
                if offset + 1 >= end(partition) {
                    unfinished.remove(&partition);
                }
                if offset < end(partition) {
                    if visit(&message).is_break() {
                        return Ok(());
                    }
                    deadline = Instant::now() + timeout;
                }
            }
            Some(Err(error)) => {
                if error.rdkafka_error_code() == Some(RDKafkaErrorCode::TopicAuthorizationFailed) {
                    return Err(Error::Kafka { context: READ_FAILED, source: error });
                }
                last_error = Some(error.clone());
                fail_if_fatal(error)?;
            }
            // No record arrived. A range can end with transaction markers, which take up offsets but are never
            // delivered. Therefore use the consumer's position to find the finished partitions.
            None => {
                let positions =
                    consumer.position().map_err(Error::kafka("failed to get consumer positions"))?;
                unfinished.retain(|partition| {
                    let position =
                        positions.find_partition(topic, *partition).map(|element| element.offset());
                    !matches!(position, Some(Offset::Offset(position)) if position >= end(*partition))
                });
            }
        }
        if !unfinished.is_empty() && Instant::now() > deadline {
            return Err(match last_error {
                Some(source) => Error::Kafka { context: READ_FAILED, source },
                None => Error::EndNotReached {
                    topic: topic.to_owned(),
                    partitions: unfinished.into_iter().collect(),
                },
            });
        }
    }
    Ok(())
}

/// Returns `error` only if it is fatal. Other errors, such as an unreachable broker or a leaderless partition, are
/// ignored because librdkafka recovers from them by itself.
fn fail_if_fatal(error: KafkaError) -> Result<(), Error> {
    match error {
        KafkaError::MessageConsumptionFatal(_) => Err(Error::Kafka { context: READ_FAILED, source: error }),
        _ => Ok(()),
    }
}
