//! Reading topics outside of any group, for checks, measurements and tests: it changes nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{ControlFlow, Range},
    time::{Duration, Instant},
};

use rdkafka::{
    Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    error::KafkaError,
};
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use crate::{Error, KafkaOptions, Offsets, Received, admin, client_log::Plain};

/// Longest that one look for the next record takes.
const POLL: Duration = Duration::from_millis(20);

const READ: &str = "failed to read a partition";

/// Reads every record that `topic` has now, partition by partition in offset order. What was written in a transaction
/// comes when it is committed, and is waited for as long as that is not decided.
///
/// # Errors
/// The client's, or [`Error::EndNotReached`] after `timeout` without a record.
pub async fn read_all(
    options: &KafkaOptions,
    topic: &str,
    timeout: Duration,
) -> Result<Vec<Received>, Error> {
    let take = |all: &mut BTreeMap<i32, Vec<Received>>, record: Received| {
        all.entry(record.partition).or_default().push(record);
    };
    let all = fold(options, topic, timeout, BTreeMap::new(), take).await?;
    Ok(all.into_values().flatten().collect())
}

/// Gives every record that `topic` has now to `take`, and returns what became of `state`: for topics that are larger
/// than the memory. Each partition's records come in offset order, the partitions mixed.
///
/// # Errors
/// As [`read_all`].
pub async fn fold<T: Send + 'static>(
    options: &KafkaOptions,
    topic: &str,
    timeout: Duration,
    state: T,
    mut take: impl FnMut(&mut T, Received) + Send + 'static,
) -> Result<T, Error> {
    let ranges = admin::offsets(options, topic, timeout).await?;
    let all = move |state: &mut T, record| {
        take(state, record);
        ControlFlow::Continue(())
    };
    fold_ranges((options, topic), ranges, timeout, state, all).await
}

/// Some records of a partition, in offset order.
#[derive(Debug, Default)]
pub struct Piece {
    /// What there is.
    pub records: Vec<Received>,
    /// The partition has more behind them.
    pub more: bool,
    bytes: usize,
}

/// Reads what `partition` of `topic` has now from `offset` on; what is committed, if it was written in a transaction.
/// From its begin if `offset` is behind its end: then the topic was made anew. Ends with the record that makes it
/// `most_bytes` or more.
///
/// # Errors
/// As [`read_all`].
pub async fn read_from(
    options: &KafkaOptions,
    topic: &str,
    (partition, offset): (usize, i64),
    most_bytes: usize,
    timeout: Duration,
) -> Result<Piece, Error> {
    let mut ranges = admin::offsets(options, topic, timeout).await?;
    for (number, range) in ranges.iter_mut().enumerate() {
        if number != partition {
            range.start = range.end;
        } else if offset <= range.end {
            range.start = range.start.max(offset);
        }
    }
    let take = move |piece: &mut Piece, record: Received| {
        piece.bytes += record.payload.len();
        piece.records.push(record);
        piece.more = piece.bytes >= most_bytes;
        if piece.more { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    fold_ranges((options, topic), ranges, timeout, Piece::default(), take).await
}

/// Reads the committed records of a topic between two sets of offsets, in bounded memory.
pub struct RangeReader {
    records: mpsc::Receiver<Received>,
    /// Ends at its next record once the receiver is dropped.
    task: Option<JoinHandle<Result<(), Error>>>,
}

impl RangeReader {
    const BATCH: usize = 200;
    /// Longer than a crashed publisher's Kafka transaction stays open.
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Starts reading. Needs a tokio runtime.
    #[must_use]
    pub fn new(options: &KafkaOptions, topic: &str, from: &Offsets, to: &Offsets) -> Self {
        let (sender, records) = mpsc::channel(Self::BATCH);
        let (options, topic, ranges) = (options.clone(), topic.to_owned(), from.ranges_to(to, topic));
        let send =
            move |record| sender.blocking_send(record).map_or(ControlFlow::Break(()), ControlFlow::Continue);
        let task =
            tokio::task::spawn_blocking(move || read_to(&options, &topic, &ranges, Self::TIMEOUT, send));
        Self { records, task: Some(task) }
    }

    /// The next records, in offset order within each partition, or `None` at the end.
    ///
    /// # Errors
    /// As [`read_all`].
    pub async fn next_batch(&mut self) -> Result<Option<Vec<Received>>, Error> {
        let mut batch = Vec::new();
        if self.records.recv_many(&mut batch, Self::BATCH).await > 0 {
            return Ok(Some(batch));
        }
        if let Some(task) = self.task.take() {
            task.await??;
        }
        Ok(None)
    }
}

/// Gives the records in `ranges`, one for each partition, to `take`, until that has enough; on a thread where it may
/// block.
async fn fold_ranges<T: Send + 'static>(
    (options, topic): (&KafkaOptions, &str),
    ranges: Vec<Range<i64>>,
    timeout: Duration,
    mut state: T,
    mut take: impl FnMut(&mut T, Received) -> ControlFlow<()> + Send + 'static,
) -> Result<T, Error> {
    let (options, topic) = (options.clone(), topic.to_owned());
    let read = move || {
        read_to(&options, &topic, &ranges, timeout, |record| take(&mut state, record))?;
        Ok(state)
    };
    tokio::task::spawn_blocking(read).await?
}

/// Gives `take` what comes to `topic` from now on, as soon as it is there, on a thread of its own until `shutdown`.
/// What is written after this has returned is not missed.
///
/// # Errors
/// The client's, or [`Error::BrokerAway`] when the topic's ends are not known within `timeout`; the task's are the
/// client's.
pub async fn follow(
    options: &KafkaOptions,
    topic: &str,
    timeout: Duration,
    mut take: impl FnMut(Received) + Send + 'static,
    shutdown: CancellationToken,
) -> Result<JoinHandle<Result<(), Error>>, Error> {
    let ends = admin::offsets(options, topic, timeout).await?;
    let consumer = assigned(options, topic, ends.iter().map(|range| Some(range.end)))?;
    Ok(tokio::task::spawn_blocking(move || {
        while !shutdown.is_cancelled() {
            match consumer.poll(POLL) {
                Some(Ok(message)) => take(Received::from_message(&message)),
                Some(Err(error)) => passes(error)?,
                None => {}
            }
        }
        Ok(())
    }))
}

/// A consumer that begins with partition 0 at the first of `begins`, and so on; without those that are none.
fn assigned(
    options: &KafkaOptions,
    topic: &str,
    begins: impl Iterator<Item = Option<i64>>,
) -> Result<BaseConsumer<Plain>, Error> {
    let mut config = options.client("brew-reader");
    config.set("group.id", "brew-reader").set("enable.auto.commit", "false");
    config.set("isolation.level", "read_committed").set("fetch.wait.max.ms", "50");
    // Retention may delete the first offsets before they are read.
    config.set("auto.offset.reset", "earliest");
    // Services read with this too, and the default queue of 64 MB would not fit their memory.
    config
        .set("queued.max.messages.kbytes", "2048")
        .set("fetch.message.max.bytes", "131072")
        .set("fetch.queue.backoff.ms", "5");
    let consumer: BaseConsumer<Plain> =
        config.create_with_context(Plain).map_err(Error::kafka("failed to create a topic reader"))?;
    let mut list = TopicPartitionList::new();
    for (partition, begin) in (0_i32..).zip(begins) {
        let Some(begin) = begin else { continue };
        list.add_partition_offset(topic, partition, Offset::Offset(begin))
            .map_err(Error::kafka("failed to assign a partition"))?;
    }
    consumer.assign(&list).map_err(Error::kafka("failed to assign partitions"))?;
    Ok(consumer)
}

/// All partitions at once: a partition that is waited for alone costs the broker's fetch wait each time.
fn read_to(
    options: &KafkaOptions,
    topic: &str,
    ends: &[Range<i64>],
    timeout: Duration,
    mut take: impl FnMut(Received) -> ControlFlow<()>,
) -> Result<(), Error> {
    if ends.iter().all(Range::is_empty) {
        return Ok(());
    }
    let filled = |range: &Range<i64>| (!range.is_empty()).then_some(range.start);
    let consumer = assigned(options, topic, ends.iter().map(filled))?;
    let partitions = (0_i32..).zip(ends).filter(|(_, range)| !range.is_empty());
    let mut left: BTreeSet<i32> = partitions.map(|(partition, _)| partition).collect();
    let end = |partition: i32| {
        usize::try_from(partition).ok().and_then(|at| ends.get(at)).map_or(0, |range| range.end)
    };
    let mut deadline = Instant::now() + timeout;
    let mut trouble = None;
    while !left.is_empty() {
        match consumer.poll(POLL) {
            Some(Ok(message)) => {
                trouble = None;
                let (partition, offset) = (message.partition(), message.offset());
                if offset + 1 >= end(partition) {
                    left.remove(&partition);
                }
                if offset < end(partition) {
                    if take(Received::from_message(&message)).is_break() {
                        return Ok(());
                    }
                    deadline = Instant::now() + timeout;
                }
            }
            Some(Err(error)) => {
                trouble = Some(error.clone());
                passes(error)?;
            }
            // Transaction markers fill offsets that no record has, so the position decides and not the last record.
            None => {
                let positions =
                    consumer.position().map_err(Error::kafka("failed to get consumer positions"))?;
                left.retain(|partition| {
                    let at = positions.find_partition(topic, *partition).map(|element| element.offset());
                    !matches!(at, Some(Offset::Offset(at)) if at >= end(*partition))
                });
            }
        }
        if !left.is_empty() && Instant::now() > deadline {
            return Err(match trouble {
                Some(source) => Error::Kafka { context: READ, source },
                None => {
                    Error::EndNotReached { topic: topic.to_owned(), partitions: left.into_iter().collect() }
                }
            });
        }
    }
    Ok(())
}

/// What a reader is told of a broker that is away, or of a partition without a leader, is no end: the client goes on by
/// itself as soon as it can.
fn passes(error: KafkaError) -> Result<(), Error> {
    match error {
        KafkaError::MessageConsumptionFatal(_) => Err(Error::Kafka { context: READ, source: error }),
        _ => Ok(()),
    }
}
