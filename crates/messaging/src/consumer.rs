//! The consumer loop: collect a batch, let the caller apply it, store its offsets.
//!
//! A record is **settled** once it has been applied, skipped as a duplicate or dead-lettered. Only the offsets of
//! settled records are committed. A **member** is one Kafka client in the consumer group, and handles one batch at a
//! time.

mod apply;
mod client;
mod client_id;
mod context;
mod error;
mod gate;
mod manual;
mod options;
mod retry;
mod source;
pub(crate) mod start;
mod topic_ids;
mod tracker;
mod tracking;
mod waiting;

use std::{convert::Infallible, fmt::Display, future::pending, sync::Arc, time::Instant};

use futures::{FutureExt, future::join_all};
use tokio_util::sync::CancellationToken;

use crate::{Error, KafkaOptions, Offsets, Received, dead_letter::DeadLetters};

use apply::{Applied, Batch};
pub use apply::{Consumption, IsDiscarded};
use client::Client;
pub use client_id::{client_id, keeps_order};
pub use error::{ApplyError, Culprit, ErrorKind};
pub use gate::StoredOffsets;
pub use manual::ManualMember;
pub use options::{ConsumeMode, ConsumerOptions};
use source::{Collected, Source};
pub use tracking::{HeldBack, Progress, Stamps, Step};
pub use waiting::Evidence;
use waiting::Waiting;

/// One or more members of a consumer group.
pub struct Consumer {
    /// Decides whether a waiting event becomes a dead letter. `apply` must report its successes to it.
    pub evidence: Arc<Evidence>,
    /// A moved key's record waits until its predecessors are behind these offsets as well as Kafka's. With `None`,
    /// Kafka's offsets suffice.
    pub stored_offsets: Option<StoredOffsets>,
    /// A record that cannot be decoded gets no dead letter if this returns true.
    pub is_discarded: Option<IsDiscarded>,
    members: Vec<Member>,
    aggregates_wait: bool,
    batch_max_records: usize,
    mode: ConsumeMode,
}

struct Member {
    client: Client,
    writer: DeadLetters,
}

impl Consumer {
    /// Creates the group members, which start consuming in [`run`](Self::run).
    ///
    /// `name` is the consumer's name in the inbox. Records that cannot be applied go to the topic `<topic>.<name>.dlq`.
    /// If that topic does not exist, the member keeps trying to write its first dead letter and consumes nothing else.
    pub fn new(
        kafka: &KafkaOptions,
        options: &ConsumerOptions,
        name: &str,
        mode: ConsumeMode,
    ) -> Result<Self, Error> {
        let members = match mode {
            ConsumeMode::Forever => options.members.get(),
            // Run only one group member. With several, each would stop at the end of its own partitions, and the last
            // one running would have to wait for a rebalance to receive the partitions of the others.
            ConsumeMode::UntilIdle => 1,
        };
        let member = |_| {
            Ok(Member { client: Client::new(kafka, options, name)?, writer: DeadLetters::new(kafka, name) })
        };
        let members = (0..members).map(member).collect::<Result<_, Error>>()?;
        Ok(Self {
            evidence: Arc::default(),
            stored_offsets: None,
            is_discarded: None,
            members,
            aggregates_wait: options.dead_letter_aggregates_wait,
            batch_max_records: options.batch_max_records,
            mode,
        })
    }

    /// Consumes batches until `shutdown`. In [`ConsumeMode::UntilIdle`], also stops when the topics have been read to
    /// their end.
    ///
    /// `decode` parses a record. If it fails, the record is dead-lettered with that error as the reason. `apply` must
    /// apply either all records of a batch or none. It must use one transaction, which also marks the records as
    /// applied. Offsets are committed after that transaction, so `apply` receives some records again after a crash.
    ///
    /// `apply` also receives the [`Step`]s that it must check and store in that transaction, and may get steps without
    /// records. If it returns [`Progress::Behind`], the consumer rewinds to the offsets in the database.
    ///
    /// An error from `apply` is handled according to its kind:
    ///
    /// * After a [conflict](ErrorKind::Conflict), or while the database is [unavailable](ErrorKind::Unavailable), the
    ///   batch is retried with backoff. The member keeps its partitions meanwhile. A batch that keeps failing is split,
    ///   so that the failing record can be logged.
    /// * After [bad data](ErrorKind::Data), the batch is split until the bad record is isolated and dead-lettered.
    /// * After a [failed event](ErrorKind::Event), that event and its key's later records wait in memory.
    ///
    /// If `dead_letter_aggregates_wait` is set, `on_dead_letter` is called for each record that `decode` or `apply`
    /// rejected. The callback must durably mark the record's aggregate as blocked. The consumer waits for the callback
    /// before it passes a later record of that aggregate to `apply`. `apply` must not apply those later records. It
    /// must mark them as blocked in its transaction, and return them as [`HeldBack`]. The consumer then dead-letters
    /// them too.
    ///
    /// # Errors
    /// Returns an error if a member gets a fatal librdkafka error. The other members have stopped by then. A record's
    /// offset is never committed unless the record was applied or dead-lettered.
    pub async fn run<T, E, A, F, G, H>(
        self,
        decode: impl Fn(&Received) -> Result<T, E>,
        apply: A,
        on_dead_letter: G,
        shutdown: CancellationToken,
    ) -> Result<Consumption, Error>
    where
        E: Display,
        A: Fn(Vec<Arc<T>>, Vec<Step>) -> F,
        F: Future<Output = Result<Progress, ApplyError>>,
        G: Fn(Received) -> H,
        H: Future<Output = Result<(), ApplyError>>,
    {
        let Self {
            evidence,
            stored_offsets,
            is_discarded,
            members,
            aggregates_wait,
            batch_max_records,
            mode,
        } = self;
        let on_dead_letter = aggregates_wait.then_some(&on_dead_letter);
        let shutdown = shutdown.child_token();

        let consume = async |Member { client, writer }: &mut Member, stop: &CancellationToken| {
            let mut source = Source::new(client, stored_offsets.clone());
            let mut waiting = Waiting::new(&evidence);
            let mut total = Consumption::default();
            loop {
                let began = Instant::now();
                let retry = waiting.begin_retry(batch_max_records, began);
                let is_retry = retry.is_some();
                let records = match retry {
                    Some(records) => records,
                    None => match source.collect(mode, &waiting, stop).await? {
                        Collected::Records(records) => records,
                        Collected::Nothing => {
                            waiting.note_idle();
                            continue;
                        }
                        Collected::End => break,
                    },
                };

                let mut batch = Batch {
                    records: &records,
                    source: &mut source,
                    writer,
                    waiting: &mut waiting,
                    on_dead_letter,
                    is_discarded: is_discarded.as_ref(),
                    shutdown: stop,
                    settled: Consumption::default(),
                };
                let lost_offsets = match batch.apply(&decode, &apply).await {
                    Ok(Applied::All) => None,
                    Ok(Applied::Behind(offsets)) => Some(offsets),
                    Ok(Applied::Revoked) => Some(Offsets::default()),
                    // Both results mean that `stop` is cancelled: a failed dead-letter write is retried until then, and
                    // returns its error only then. The batch's offsets stay uncommitted.
                    Ok(Applied::Stopped) | Err(Error::DeadLetter(_)) => break,
                    Err(error) => return Err(error),
                };
                if let Some(offsets) = lost_offsets {
                    waiting = Waiting::new(&evidence);
                    source.rewind(&offsets).await?;
                    continue;
                }

                total = total + batch.settled;
                client.store_offsets(&waiting.finish_batch(&records));
                if is_retry {
                    waiting.end_retry(began, Instant::now());
                }
            }
            Ok(total)
        };
        let run = async |mut member: Member| {
            // Stop all members when one stops. Otherwise the stopped member's partitions would go unread until the
            // group rebalanced.
            let _stop_all_members = shutdown.clone().drop_guard();
            let mut total = Consumption::default();
            loop {
                // A member stops as it would at shutdown, and is then replaced, if its certificates have changed or one
                // of its topics was recreated.
                let stop = shutdown.child_token();
                let outdated = member.client.until_outdated().map(|()| stop.cancel());
                total = tokio::select! {
                    consumed = consume(&mut member, &stop) => total + consumed?,
                    never = outdated.then(|()| pending::<Infallible>()) => match never {},
                };
                if !stop.is_cancelled() {
                    member.client.leave().await;
                    return Ok::<_, Error>(total);
                }
                let Some(client) = member.client.replace(&shutdown).await else { return Ok(total) };
                member.client = client;
            }
        };
        let results = join_all(members.into_iter().map(run)).await;
        results.into_iter().try_fold(Consumption::default(), |sum, result| Ok(sum + result?))
    }
}
