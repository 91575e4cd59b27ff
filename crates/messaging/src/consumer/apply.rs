//! Applies one batch. Retries it after a transient error, and splits it to find a record that fails.

use std::{
    fmt::Display,
    ops::Add,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use telemetry::Reason;
use tokio_util::sync::CancellationToken;

use super::{
    error::{ApplyError, ErrorKind},
    retry::backoff,
    source::Source,
    tracking::{HeldBack, Progress, Step},
    waiting::{Verdict, Waiting},
};
use crate::{
    Error, Offsets, Received,
    dead_letter::DeadLetters,
    processing::{APPLY_TIMEOUT, event_id_of, trace_id_of},
};

/// Records that have failed this often in a row are split, because one of them may be the cause.
const SPLIT_AFTER_FAILURES: u32 = 3;

/// Checks whether an operator has discarded a record.
pub type IsDiscarded = Arc<dyn Fn(&Received) -> BoxFuture<'static, Result<bool, ApplyError>> + Send + Sync>;

/// The totals of one run of a consumer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Consumption {
    /// The number of records that were applied, skipped as duplicates or dead-lettered.
    pub records: u64,
    /// How many of those records were dead-lettered.
    pub dead_letters: u64,
}

impl Add for Consumption {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { records: self.records + other.records, dead_letters: self.dead_letters + other.dead_letters }
    }
}

pub(super) enum Applied {
    /// Each record is settled or waits.
    All,
    /// The batch was abandoned, because the database has lost transactions. The value holds the offset from which each
    /// affected partition must be read again.
    Behind(Offsets),
    /// The batch was abandoned, because a rebalance has revoked a partition that it or a waiting record may be from.
    Revoked,
    /// Shutdown interrupted the batch, or a topic was recreated. Its offsets are not committed.
    Stopped,
}

struct Item<'r, T> {
    event: Arc<T>,
    record: &'r Received,
}

/// A batch, and the member that applies it.
pub(super) struct Batch<'a, 'c, G> {
    pub(super) records: &'a [Received],
    pub(super) source: &'a mut Source<'c>,
    pub(super) writer: &'a mut DeadLetters,
    pub(super) waiting: &'a mut Waiting,
    pub(super) on_dead_letter: Option<&'a G>,
    pub(super) is_discarded: Option<&'a IsDiscarded>,
    pub(super) shutdown: &'a CancellationToken,
    /// The records that are settled so far.
    pub(super) settled: Consumption,
}

impl<G, H> Batch<'_, '_, G>
where
    G: Fn(Received) -> H,
    H: Future<Output = Result<(), ApplyError>>,
{
    pub(super) async fn apply<T, E, A, F>(
        &mut self,
        decode: &impl Fn(&Received) -> Result<T, E>,
        apply: &A,
    ) -> Result<Applied, Error>
    where
        E: Display,
        A: Fn(Vec<Arc<T>>, Vec<Step>) -> F,
        F: Future<Output = Result<Progress, ApplyError>>,
    {
        if self.prepare_offsets().await? {
            return Ok(Applied::Stopped);
        }
        // librdkafka keeps the old topic's offsets and leader epochs, so the member must stop and be replaced.
        if self.shutdown.run_until_cancelled(self.source.tracker.has_recreated_topic()).await != Some(false) {
            self.shutdown.cancel();
            return Ok(Applied::Stopped);
        }

        let mut items = Vec::with_capacity(self.records.len());
        for record in self.records {
            match decode(record).map_err(|error| Reason::quoting("the record cannot be decoded", error)) {
                Ok(event) => items.push(Item { event: Arc::new(event), record }),
                Err(reason) => {
                    if self.settle_undecodable(record, reason).await? {
                        return Ok(Applied::Stopped);
                    }
                }
            }
        }

        match self.apply_items(items, apply).await? {
            Applied::All => self.finish_offsets(apply).await,
            abandoned => Ok(abandoned),
        }
    }

    /// Returns true if shutdown interrupted the retries.
    async fn prepare_offsets(&mut self) -> Result<bool, Error> {
        for delay in backoff() {
            let prepared = match self.source.fetch_expected_offsets().await {
                Ok(()) if !self.records.is_empty() => self.source.tracker.commit_rewind().await,
                fetched => fetched,
            };
            let Err(error) = prepared else { return Ok(false) };

            tracing::warn!(
                error = telemetry::chain(&error),
                ?delay,
                "failed to fetch or rewind the committed offsets; retrying"
            );
            if self.source.wait(delay, self.shutdown).await? {
                break;
            }
        }
        Ok(true)
    }

    async fn apply_items<T, A, F>(&mut self, items: Vec<Item<'_, T>>, apply: &A) -> Result<Applied, Error>
    where
        A: Fn(Vec<Arc<T>>, Vec<Step>) -> F,
        F: Future<Output = Result<Progress, ApplyError>>,
    {
        // A stack of the parts of the batch that are still to be applied. A failed part may be split in two.
        let mut parts = vec![items];
        let mut delays = backoff();
        let mut failures = 0;

        while let Some(mut part) = parts.pop() {
            let began = Instant::now();
            part.retain(|item| !self.waiting.hold_back(item.record, began));
            if part.is_empty() {
                continue;
            }
            // A revoked partition's offset in the database can no longer be checked. The database may have lost earlier
            // records of that partition, and applying this batch before them would break the order.
            let has_lost_batch = self.source.client.expected().has_lost_any(self.records);
            if has_lost_batch || self.source.tracker.may_have_lost(self.waiting) {
                return Ok(Applied::Revoked);
            }

            let records = Vec::from_iter(part.iter().map(|item| item.record));
            let steps = self.source.tracker.steps_to_apply(&records, self.records, self.waiting);
            let events = part.iter().map(|item| Arc::clone(&item.event)).collect();
            let error = match Box::pin(apply(events, steps.clone())).await {
                Ok(Progress::Behind(offsets)) => return Ok(Applied::Behind(offsets)),
                Ok(Progress::Applied(held)) => {
                    self.source.tracker.stepped(&steps);
                    delays = backoff();
                    failures = 0;
                    self.settle(&records, held).await?;
                    // The rest of the batch may stall, and the shop's restore check must see what was consumed.
                    self.source.tracker.store_steps(&steps);
                    continue;
                }
                Err(error) => error,
            };

            let is_stopped = match (&error.kind, records.as_slice()) {
                (ErrorKind::Conflict | ErrorKind::Unavailable, _) => {
                    let delay = delays.next().unwrap_or_default();
                    log_retry(&records, &error, delay);

                    // A part that has timed out may be too large for a slow handler.
                    failures += 1;
                    let must_split = failures >= SPLIT_AFTER_FAILURES || began.elapsed() >= APPLY_TIMEOUT;
                    let rest = part.split_off(if must_split { part.len() / 2 } else { 0 });
                    parts.extend([rest, part]);
                    self.source.wait(delay, self.shutdown).await?
                }
                (ErrorKind::Data, [record]) => self.dead_letter(record, error.reason).await?,
                (ErrorKind::Event { event_type, culprit }, [record]) => {
                    match self.waiting.record_failure(record, event_type.clone(), *culprit, Instant::now()) {
                        Verdict::DeadLetter => self.dead_letter(record, error.reason).await?,
                        Verdict::Wait { attempts } => {
                            log_wait(record, &error, attempts);
                            false
                        }
                    }
                }
                (ErrorKind::Data | ErrorKind::Event { .. }, _) => {
                    let rest = part.split_off(part.len() / 2);
                    parts.extend([rest, part]);
                    false
                }
            };
            if is_stopped {
                return Ok(Applied::Stopped);
            }
        }
        Ok(Applied::All)
    }

    /// Moves the database's offsets past any dead letters at the end of the batch. If the batch is empty, checks the
    /// database's offsets for all assigned partitions instead.
    async fn finish_offsets<T, A, F>(&mut self, apply: &A) -> Result<Applied, Error>
    where
        A: Fn(Vec<Arc<T>>, Vec<Step>) -> F,
        F: Future<Output = Result<Progress, ApplyError>>,
    {
        for delay in backoff() {
            if self.source.tracker.may_have_lost(self.waiting) {
                return Ok(Applied::Revoked);
            }
            let mut steps = match self.records {
                [] => self.source.checks(self.waiting),
                records => self.source.tracker.steps_past(records, self.waiting),
            };
            // A dead letter can block its key in a transaction without steps. A new stamp reveals the loss of that too.
            if !self.records.is_empty() && self.settled.dead_letters == 0 {
                steps.retain(|step| !step.only_renews_stamp());
            }
            if steps.is_empty() {
                return Ok(Applied::All);
            }

            match apply(Vec::new(), steps.clone()).await {
                Ok(Progress::Behind(offsets)) => return Ok(Applied::Behind(offsets)),
                Ok(Progress::Applied(_)) => {
                    match self.records {
                        [] => self.source.tracker.track_checked(&steps).await,
                        _ => self.source.tracker.stepped(&steps),
                    }
                    return Ok(Applied::All);
                }
                Err(error) => {
                    tracing::warn!(%error, ?delay, "failed to check the database's offsets; retrying")
                }
            }
            if self.source.wait(delay, self.shutdown).await? {
                break;
            }
        }
        Ok(Applied::Stopped)
    }

    /// Settles the records of a committed transaction. Dead-letters the records in `held`, whose aggregate is blocked.
    async fn settle(&mut self, records: &[&Received], held: Vec<HeldBack>) -> Result<(), Error> {
        let blocked = held.into_iter().filter_map(|held| Some((*records.get(held.position)?, held.reason)));
        let blocked = Vec::from_iter(blocked);
        let dead_letters = blocked.len() as u64;
        if dead_letters > 0 {
            self.write(blocked).await?;
        }

        self.waiting.record_commit(records.iter().copied());
        self.settled = self.settled + Consumption { records: records.len() as u64, dead_letters };
        Ok(())
    }

    /// Dead-letters `record`, unless it was discarded. Returns true if shutdown interrupted the retries.
    async fn settle_undecodable(&mut self, record: &Received, reason: Reason) -> Result<bool, Error> {
        let Some(is_discarded) = self.is_discarded else { return self.dead_letter(record, reason).await };
        for delay in backoff() {
            match is_discarded(record).await {
                Ok(true) => return self.settle(&[record], Vec::new()).await.map(|()| false),
                Ok(false) => return self.dead_letter(record, reason).await,
                Err(error) => tracing::warn!(%error, ?delay, "failed to check for a discard; retrying"),
            }
            if self.source.wait(delay, self.shutdown).await? {
                break;
            }
        }
        Ok(true)
    }

    /// Dead-letters `record`, then calls the `on_dead_letter` callback to block the record's aggregate. The callback is
    /// retried until it succeeds, because no later record of the aggregate may be applied before the aggregate is
    /// blocked. Returns true if shutdown interrupted the retries.
    ///
    /// The dead letter is written before `on_dead_letter` blocks the aggregate. A crash between the two steps then
    /// causes only a duplicate dead letter. In the opposite order, a crash could leave the aggregate blocked, and an
    /// operator would have no dead letter to redrive.
    async fn dead_letter(&mut self, record: &Received, reason: Reason) -> Result<bool, Error> {
        log_rejection(record, &reason);
        self.write(vec![(record, reason.text().to_owned())]).await?;
        self.waiting.record_dead_letter(record);
        self.settled = self.settled + Consumption { records: 1, dead_letters: 1 };

        let Some(on_dead_letter) = self.on_dead_letter else { return Ok(false) };
        for delay in backoff() {
            let recorded = tokio::time::timeout(APPLY_TIMEOUT, on_dead_letter(record.clone())).await;
            let recorded =
                recorded.unwrap_or_else(|_| Err(ApplyError::unavailable(Reason::plain("timed out"))));
            let Err(error) = recorded else { return Ok(false) };
            tracing::warn!(%error, place = %record.place(), ?delay, "failed to record the dead letter; retrying");
            if self.source.wait(delay, self.shutdown).await? {
                break;
            }
        }
        Ok(true)
    }

    /// Writes dead letters, and retries until it succeeds or shutdown begins. This consumer group member keeps its
    /// partitions meanwhile, because another member could not write these dead letters either.
    async fn write(&mut self, mut letters: Vec<(&Received, String)>) -> Result<(), Error> {
        let mut delays = backoff();
        while let Err(error) = self.writer.write(&mut letters).await {
            if self.source.wait(delays.next().unwrap_or_default(), self.shutdown).await? {
                return Err(error);
            }
        }
        Ok(())
    }
}

fn log_retry(part: &[&Received], error: &ApplyError, delay: Duration) {
    let alone = part.first().filter(|_| part.len() == 1);
    let key = alone.and_then(|record| record.aggregate());
    let place = alone.map(|record| tracing::field::display(record.place()));
    let event_id = alone.and_then(|record| event_id_of(record));

    let trace_id = error.trace_id.as_deref();
    let records = part.len();
    tracing::warn!(%error, key, place, event_id, trace_id, records, ?delay, "failed to apply the batch; retrying");
}

/// Logs ever fewer attempts, because thousands of events can wait.
fn log_wait(record: &Received, error: &ApplyError, attempts: u32) {
    if attempts.is_power_of_two() {
        let key = record.aggregate();
        let place = record.place();
        let event_id = event_id_of(record);
        tracing::warn!(
            error = %error.reason, key, %place, event_id, trace_id = error.trace_id, attempts,
            "failed to apply the event; it waits for a retry"
        );
    }
}

fn log_rejection(record: &Received, error: &Reason) {
    let key = record.aggregate();
    let place = record.place();
    let event_id = event_id_of(record);
    let trace_id = trace_id_of(record);
    tracing::warn!(
        %error, key, %place, event_id, trace_id,
        "failed to apply the event; its dead letter has the full error"
    );
}
