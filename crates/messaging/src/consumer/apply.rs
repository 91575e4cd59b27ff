//! Applies one batch. Retries it after a transient error, and splits it to find a record that fails.

use std::{fmt::Display, future::Future, sync::Arc, time::Duration};

use tokio_util::sync::CancellationToken;

use crate::{
    DeadLetters, Error, HeldBack, Offsets, Received,
    processing::{APPLY_TIMEOUT, Attempt},
    verbatim::Verbatim,
};

use super::{Progress, Step, backoff, source::Source};

/// Records that have failed this often in a row are split, because one of them may be the cause.
const SPLIT_AFTER_FAILURES: u32 = 3;

/// The reason why a batch was not applied. The batch has had no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The transaction conflicted with another one, for example in a deadlock.
    #[error("conflict: {0}")]
    Conflict(String),
    /// The database or another dependency is unavailable.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// At least one record can never be applied.
    #[error("bad data: {0}")]
    Data(String),
}

pub(super) enum Applied {
    All {
        dead_letters: u64,
    },
    /// The batch was abandoned, because the database has lost transactions. The value holds the database's offset for
    /// each partition in which the database is behind Kafka.
    Behind(Offsets),
    /// The batch was abandoned, because a rebalance has revoked one of its partitions.
    Revoked,
    /// Shutdown interrupted the batch. Its offsets are not committed.
    Stopped,
}

type Item<'r, T> = (Arc<T>, &'r Verbatim);

/// The Kafka clients and the shutdown token. They are used to wait between retries of a batch, and to write its dead
/// letters.
pub(super) struct BatchIo<'a> {
    pub(super) source: &'a mut Source,
    pub(super) writer: &'a mut DeadLetters,
    pub(super) shutdown: &'a CancellationToken,
}

pub(super) async fn batch<T, E, A, F, G, H>(
    records: &[Verbatim],
    decode: &impl Fn(&Received) -> Result<T, E>,
    apply: &A,
    on_dead_letter: Option<&G>,
    mut io: BatchIo<'_>,
) -> Result<Applied, Error>
where
    E: Display,
    A: Fn(Vec<Arc<T>>, Vec<Step>) -> F,
    F: Future<Output = Result<Progress, ApplyError>>,
    G: Fn(Received) -> H,
    H: Future<Output = Result<(), ApplyError>>,
{
    for delay in backoff() {
        let prepared = match io.source.fetch_expected_offsets().await {
            Ok(()) if !records.is_empty() => io.source.commit_rewind().await,
            fetched => fetched,
        };
        let Err(error) = prepared else { break };
        tracing::warn!(
            error = telemetry::chain(&error),
            ?delay,
            "failed to fetch or rewind the committed offsets; retrying"
        );
        if io.source.wait(delay, io.shutdown).await? {
            return Ok(Applied::Stopped);
        }
    }
    let mut dead_letters = 0;
    let mut items: Vec<Item<'_, T>> = Vec::with_capacity(records.len());
    for record in records {
        match decode(record) {
            Ok(decoded) => items.push((Arc::new(decoded), record)),
            Err(reason) => {
                dead_letters += 1;
                if io.dead_letter(record, reason.to_string(), on_dead_letter).await? {
                    return Ok(Applied::Stopped);
                }
            }
        }
    }
    // A stack of the slices of the batch that are still to be applied. A failed slice may be split in two.
    let mut parts: Vec<&[Item<'_, T>]> = vec![&items];
    let mut delays = backoff();
    let mut failures = 0;
    while let Some(part) = parts.pop() {
        if part.is_empty() {
            continue;
        }
        // Abandon the batch if one of its partitions was revoked, because that partition's offset in the database can
        // no longer be checked. The database may have lost earlier records of that partition, and applying this batch
        // before them would break the order.
        if io.source.is_tracked && io.source.expected().has_lost_any(records) {
            return Ok(Applied::Revoked);
        }
        let started = tokio::time::Instant::now();
        let steps = io.source.steps_past(part.iter().map(|(_, record)| *record), records);
        let events = part.iter().map(|(item, _)| Arc::clone(item)).collect();
        let Attempt { result, trace_id } = Attempt::run(Box::pin(apply(events, steps.clone()))).await;
        match result {
            Ok(Progress::Behind(offsets)) => return Ok(Applied::Behind(offsets)),
            Ok(Progress::Applied(held)) => {
                io.source.stepped(&steps);
                delays = backoff();
                failures = 0;
                dead_letters += io.write_blocked(part, held).await?;
            }
            Err(error @ (ApplyError::Conflict(_) | ApplyError::Unavailable(_))) => {
                let delay = delays.next().unwrap_or_default();
                log_retry(part, &error, trace_id, delay);

                // A slice that has timed out may be too large for a slow handler.
                failures += 1;
                let must_split = failures >= SPLIT_AFTER_FAILURES || started.elapsed() >= APPLY_TIMEOUT;
                let (first, rest) = part.split_at(if must_split { part.len() / 2 } else { 0 });
                parts.extend([rest, first]);

                if io.source.wait(delay, io.shutdown).await? {
                    return Ok(Applied::Stopped);
                }
            }
            Err(ApplyError::Data(reason)) => match part {
                [(_, record)] => {
                    dead_letters += 1;
                    if io.dead_letter(record, reason, on_dead_letter).await? {
                        return Ok(Applied::Stopped);
                    }
                }
                _ => {
                    let (left, right) = part.split_at(part.len() / 2);
                    parts.push(right);
                    parts.push(left);
                }
            },
        }
    }
    // Move the database's offsets past any dead letters at the end of the batch. If the batch is empty, check the
    // database's offsets for all assigned partitions instead.
    for delay in backoff() {
        let steps = match records {
            [] => io.source.checks(),
            _ => io.source.steps_past(records.iter(), records),
        };
        if steps.is_empty() {
            break;
        }
        match apply(Vec::new(), steps.clone()).await {
            Ok(Progress::Behind(offsets)) => return Ok(Applied::Behind(offsets)),
            Ok(Progress::Applied(_)) => {
                if records.is_empty() {
                    io.source.track_checked(&steps).await;
                } else {
                    io.source.stepped(&steps);
                }
                break;
            }
            Err(error) => tracing::warn!(%error, ?delay, "failed to check the database's offsets; retrying"),
        }
        if io.source.wait(delay, io.shutdown).await? {
            return Ok(Applied::Stopped);
        }
    }
    Ok(Applied::All { dead_letters })
}

fn log_retry<T>(part: &[Item<'_, T>], error: &ApplyError, trace_id: Option<String>, delay: Duration) {
    let alone = part.first().filter(|_| part.len() == 1).map(|(_, record)| record);
    let key = alone.and_then(|record| record.aggregate());
    let place = alone.map(|record| tracing::field::display(record.place()));

    let records = part.len();
    tracing::warn!(%error, key, place, trace_id, records, ?delay, "failed to apply the batch; retrying");
}

impl BatchIo<'_> {
    /// Dead-letters `record`, then calls the `on_dead_letter` callback to block the record's aggregate. The callback is
    /// retried until it succeeds, because no later record of the aggregate may be applied before the aggregate is
    /// blocked. Returns true if shutdown interrupted the retries.
    ///
    /// The dead letter is written before `on_dead_letter` blocks the aggregate. A crash between the two steps then
    /// causes only a duplicate dead letter. In the opposite order, a crash could leave the aggregate blocked, and an
    /// operator would have no dead letter to redrive.
    async fn dead_letter<G, H>(
        &mut self,
        record: &Verbatim,
        reason: String,
        on_dead_letter: Option<&G>,
    ) -> Result<bool, Error>
    where
        G: Fn(Received) -> H,
        H: Future<Output = Result<(), ApplyError>>,
    {
        self.write(vec![(record, reason)]).await?;
        let Some(on_dead_letter) = on_dead_letter else { return Ok(false) };
        for delay in backoff() {
            let recorded = tokio::time::timeout(APPLY_TIMEOUT, on_dead_letter(record.received.clone())).await;
            let recorded = recorded.unwrap_or_else(|_| Err(ApplyError::Unavailable("timed out".to_owned())));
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
    async fn write(&mut self, mut letters: Vec<(&Verbatim, String)>) -> Result<(), Error> {
        let mut delays = backoff();
        while let Err(error) = self.writer.write_verbatim(&mut letters).await {
            if self.source.wait(delays.next().unwrap_or_default(), self.shutdown).await? {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Dead-letters the records whose aggregate is blocked, and returns their number.
    async fn write_blocked<T>(&mut self, part: &[Item<'_, T>], held: Vec<HeldBack>) -> Result<u64, Error> {
        let blocked: Vec<(&Verbatim, String)> = held
            .into_iter()
            .filter_map(|held| part.get(held.position).map(|(_, record)| (*record, held.reason)))
            .collect();
        let count = blocked.len() as u64;
        if count > 0 {
            self.write(blocked).await?;
        }
        Ok(count)
    }
}
