//! The consumer loop: batches in, effects applied by the caller, then the offsets.

mod apply;
mod lag;
mod source;

use std::{fmt::Display, future::Future, num::NonZeroUsize, ops::Add, sync::Arc, time::Duration};

use backon::{BackoffBuilder, ExponentialBuilder};
use futures::future::join_all;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

use crate::{DeadLetters, Error, KafkaOptions, Received, admin};

pub use apply::ApplyError;
use apply::{Applied, Ends};
use source::{Collected, Source};

const TOPICS_TIMEOUT: Duration = Duration::from_secs(5);
const TOPICS_AGAIN: Duration = Duration::from_secs(1);

/// How a consumer reads.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsumerOptions {
    /// The group that shares the topics' partitions.
    pub group: String,
    /// What to read.
    pub topics: Vec<String>,
    /// How many members of the group this is: so many transactions at once, each of other partitions. One that reads
    /// until idle is always one.
    pub members: NonZeroUsize,
    /// At most so many records become one transaction.
    pub batch_max_records: usize,
    /// The longest wait for more records after the first of a batch. A quiet consumer does not wait.
    pub batch_wait_ms: u64,
    /// Whether the later records of an aggregate wait behind its dead letter; false: they are applied without it.
    pub dead_letter_aggregates_wait: bool,
}

/// When to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumeMode {
    /// At shutdown only.
    Forever,
    /// When every assigned partition is read to its end.
    UntilIdle,
}

/// What a run of a consumer came to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Consumption {
    /// Records taken from the topics and settled one way or the other.
    pub records: u64,
    /// Of these, written to a dead letter topic.
    pub dead_letters: u64,
}

impl Add for Consumption {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { records: self.records + other.records, dead_letters: self.dead_letters + other.dead_letters }
    }
}

/// A record of a batch that was not applied because it waits behind a dead letter of its aggregate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldBack {
    /// Which one of the batch.
    pub position: usize,
    /// Behind what.
    pub reason: String,
}

impl HeldBack {
    /// Those of a batch that wait; `reasons` says of each one, in order, behind what, or nothing.
    pub fn of(reasons: impl IntoIterator<Item = Option<String>>) -> Vec<Self> {
        let told = reasons.into_iter().enumerate();
        told.filter_map(|(position, reason)| Some(Self { position, reason: reason? })).collect()
    }
}

/// One or more members of a consumer group.
pub struct Consumer {
    members: Vec<Member>,
    aggregates_wait: bool,
    mode: ConsumeMode,
}

struct Member {
    source: Source,
    dead: DeadLetters,
}

impl Consumer {
    /// Makes the members of the group; they read when [run](Self::run). `name` says who reads, as to the inbox: what
    /// cannot be applied goes to `<topic>.<name>.dlq`, which must be there, or the first such record holds its
    /// partition.
    ///
    /// # Errors
    /// Settings that make no consumer.
    pub fn new(
        kafka: &KafkaOptions,
        options: &ConsumerOptions,
        name: &str,
        mode: ConsumeMode,
    ) -> Result<Self, Error> {
        let members = match mode {
            ConsumeMode::Forever => options.members.get(),
            // The last of several would have to wait until the group has given it what the others have left.
            ConsumeMode::UntilIdle => 1,
        };
        let member = |_| {
            let (source, dead) = (Source::new(kafka, options, name)?, DeadLetters::new(kafka, name));
            Ok(Member { source, dead })
        };
        let members = (0..members).map(member).collect::<Result<_, Error>>()?;
        Ok(Self { members, aggregates_wait: options.dead_letter_aggregates_wait, mode })
    }

    /// Reads batches until its mode or `shutdown` says stop. `decode` turns a record into something to apply, or says
    /// why it never can be (the record becomes a dead letter). `apply` applies decoded records, all or none, in one
    /// transaction that also remembers that they were applied; only then may the offsets be committed, so after a
    /// crash it meets some of them again.
    ///
    /// A [conflict](ApplyError::Conflict) repeats the batch; an [unavailable](ApplyError::Unavailable) database
    /// does so with pauses, without losing the partitions; [bad data](ApplyError::Data) splits the batch until
    /// the bad record stands alone and becomes a dead letter.
    ///
    /// With `dead_letter_aggregates_wait`, `gave_up` hears of each such record, and notes it durably, before anything
    /// later of its aggregate is given to `apply`. What `apply` then returns as held back, and has noted in its
    /// transaction, becomes dead letters too.
    ///
    /// # Errors
    /// The client's fatal ones, of the first member that has one; the others have ended then, too. A record that is
    /// neither applied nor a dead letter is never committed.
    pub async fn run<T, E, A, F, G, H>(
        self,
        decode: impl Fn(&Received) -> Result<T, E>,
        apply: A,
        gave_up: G,
        shutdown: CancellationToken,
    ) -> Result<Consumption, Error>
    where
        E: Display,
        A: Fn(Vec<Arc<T>>) -> F,
        F: Future<Output = Result<Vec<HeldBack>, ApplyError>>,
        G: Fn(Received) -> H,
        H: Future<Output = Result<(), ApplyError>>,
    {
        let gave_up = self.aggregates_wait.then_some(&gave_up);
        let (mode, shutdown) = (self.mode, shutdown.child_token());
        let run = async |Member { mut source, mut dead }: Member| {
            // If one ends all do: nobody would read its partitions until the group knows.
            let _ends_all = shutdown.clone().drop_guard();
            let mut total = Consumption::default();
            loop {
                let records = match source.collect(mode, &shutdown).await? {
                    Collected::Records(records) => records,
                    Collected::End => break,
                };
                let ends = Ends { source: &mut source, dead: &mut dead, shutdown: &shutdown };
                match apply::batch(&records, (&decode, &apply, gave_up), ends).await {
                    Ok(Applied::All { dead_letters }) => {
                        total.records += records.len() as u64;
                        total.dead_letters += dead_letters;
                        source.settle(&records);
                    }
                    // Only shutdown ends the retries of a dead letter. Its offset stays uncommitted.
                    Ok(Applied::Stopped) | Err(Error::DeadLetter(_)) => break,
                    Err(error) => return Err(error),
                }
            }
            source.leave().await;
            Ok::<_, Error>(total)
        };
        let ended = join_all(self.members.into_iter().map(run)).await;
        ended.into_iter().try_fold(Consumption::default(), |sum, one| Ok(sum + one?))
    }
}

/// Waits until the consumer's topics are there with as many partitions as declared, or for `shutdown`; `told`
/// hears of each look, for the service's readiness.
pub async fn wait_for_topics(
    kafka: &KafkaOptions,
    options: &ConsumerOptions,
    told: impl Fn(Option<&Error>),
    shutdown: &CancellationToken,
) {
    while let Err(error) = admin::check(kafka, &options.topics, TOPICS_TIMEOUT).await {
        tracing::warn!(error = telemetry::chain(&error), "topic check failed; not consuming yet");
        told(Some(&error));
        tokio::select! {
            () = tokio::time::sleep(TOPICS_AGAIN) => {}
            () = shutdown.cancelled() => return,
        }
    }
    told(None);
}

/// Waits between tries: from 100 ms doubling to 5 s, with jitter, without end.
pub(crate) fn backoff() -> impl Iterator<Item = Duration> + Send {
    ExponentialBuilder::default()
        .with_min_delay(Duration::from_millis(100))
        .with_max_delay(Duration::from_secs(5))
        .with_jitter()
        .without_max_times()
        .build()
}
