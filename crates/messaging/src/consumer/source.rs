//! Collects one group member's records into batches.

use std::{collections::VecDeque, sync::atomic::Ordering::Relaxed, time::Duration};

use futures::FutureExt;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    client::Client,
    gate::StoredOffsets,
    options::ConsumeMode,
    tracker::{Backlog, Tracker},
    tracking::Step,
    waiting::{RETRY_BURST, Waiting},
};
use crate::{Error, Offsets, Received};

/// How long a member waits for a record before it checks whether it has reached the end of its partitions.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How often a member looks for transaction markers that no record follows. A cut can end on such a marker, and another
/// member may be waiting for that cut.
const MARKER_CHECK_INTERVAL: Duration = Duration::from_millis(400);

/// After a batch's first record, a member waits `WAIT_PER_RECORD * (average batch size - QUIET_BATCH)` for more
/// records, up to `batch_wait_ms`. A lightly loaded consumer therefore does not wait, and a busy one spreads the cost
/// of a transaction over more records.
const WAIT_PER_RECORD: Duration = Duration::from_millis(3);
const QUIET_BATCH: f32 = 2.0;

pub(super) enum Collected {
    Records(Vec<Received>),
    /// A retry is due, and no new record is ready.
    Nothing,
    End,
}

pub(super) struct Source<'a> {
    pub(super) client: &'a Client,
    pub(super) tracker: Tracker<'a>,
    /// Records that arrived during a retry delay. They start the next batch.
    buffered: VecDeque<Received>,
    /// A moving average of the records per batch. It is `None` before the first batch.
    recent_batch_size: Option<f32>,
    /// Whether the latest wait for a record timed out, which shows that no prefetched records are left.
    is_idle: bool,
    /// `None` until the member has polled again, so that slow offset checks cannot follow each other without a break.
    next_marker_check: Option<Instant>,
}

impl<'a> Source<'a> {
    pub(super) fn new(client: &'a Client, stored_offsets: Option<StoredOffsets>) -> Self {
        let tracker = Tracker::new(client, stored_offsets);
        Self {
            client,
            tracker,
            buffered: VecDeque::new(),
            recent_batch_size: None,
            is_idle: false,
            next_marker_check: None,
        }
    }

    /// Waits for the next batch. Returns an empty batch to signal that the offsets in the database are due to be
    /// checked.
    pub(super) async fn collect(
        &mut self,
        mode: ConsumeMode,
        waiting: &Waiting,
        shutdown: &CancellationToken,
    ) -> Result<Collected, Error> {
        let retry_at = waiting.next_due().map(Instant::from_std);
        // A full member runs no offset checks either. Its stamps then age, and the console shows it as stopped.
        if let Some(retry_at) = retry_at.filter(|_| waiting.is_full()) {
            let delay = retry_at.saturating_duration_since(Instant::now()).max(RETRY_BURST);
            return Ok(if self.wait(delay, shutdown).await? { Collected::End } else { Collected::Nothing });
        }

        let first = loop {
            if waiting.is_empty() && self.buffered.is_empty() {
                self.client.context().has_revocation.store(false, Relaxed);
            }
            self.client.reassign_stalled_partitions();
            self.request_check_after_markers(waiting);
            if self.tracker.is_check_due() {
                self.tracker.postpone_check();
                return Ok(if shutdown.is_cancelled() {
                    Collected::End
                } else {
                    Collected::Records(Vec::new())
                });
            }
            if let Some(record) = self.buffered.pop_front() {
                break record;
            }
            self.next_marker_check.get_or_insert_with(|| Instant::now() + MARKER_CHECK_INTERVAL);
            shutdown.run_until_cancelled(self.tracker.poll_gate()).await;
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return Ok(Collected::End),
                record = self.tracker.receive() => if let Some(record) = record? { break record },
                () = tokio::time::sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {
                    return Ok(Collected::Nothing);
                }
                () = tokio::time::sleep(IDLE_CHECK_INTERVAL) => {
                    self.recent_batch_size = self.recent_batch_size.and(Some(0.0));
                    self.is_idle = true;
                    if mode == ConsumeMode::UntilIdle && !self.tracker.is_check_due() && self.client.at_end().await? {
                        if self.checks(waiting) == self.tracker.unchanged_checks() {
                            return Ok(Collected::End);
                        }
                        // Pass trailing markers first. Once they expire, the next run would take them for a gap.
                        self.tracker.request_check();
                    }
                }
            }
        };
        self.is_idle = false;

        let mut records = vec![first];
        let wait = self
            .recent_batch_size
            .map_or(Duration::MAX, |size| WAIT_PER_RECORD.mul_f32((size - QUIET_BATCH).max(0.0)));
        let wait = wait.min(Duration::from_millis(self.client.options.batch_wait_ms));
        let until = Instant::now() + wait;
        while records.len() < self.client.options.batch_max_records {
            if let Some(record) = self.buffered.pop_front() {
                records.push(record);
                continue;
            }
            // If there is no time to wait, poll once without a timer. Even a zero timeout can take a millisecond.
            let next = match wait {
                Duration::ZERO => self.tracker.receive().now_or_never(),
                _ => tokio::time::timeout_at(until, self.tracker.receive()).await.ok(),
            };
            let Some(record) = next else { break };
            records.extend(record?);
        }
        self.recent_batch_size =
            Some(0.75 * self.recent_batch_size.unwrap_or(0.0) + 0.25 * records.len() as f32);
        Ok(Collected::Records(records))
    }

    fn request_check_after_markers(&mut self, waiting: &Waiting) {
        let is_due = self.next_marker_check.take_if(|time| *time <= Instant::now()).is_some();
        if is_due && self.checks(waiting).iter().any(|step| step.to > step.from) {
            self.tracker.request_check();
        }
    }

    /// Waits for `delay` with the partitions paused. Keeps polling Kafka, so that the consumer group does not revoke
    /// the partitions. Returns true if shutdown interrupted the wait.
    pub(super) async fn wait(
        &mut self,
        delay: Duration,
        shutdown: &CancellationToken,
    ) -> Result<bool, Error> {
        self.client.set_paused(true);
        let until = Instant::now() + delay;
        let stopped = loop {
            tokio::select! {
                () = shutdown.cancelled() => break true,
                () = tokio::time::sleep_until(until) => break false,
                record = self.tracker.receive() => {
                    let record = record?;
                    self.buffered.extend(record);
                    // The record may come from a partition that was assigned during the wait. Pause it too.
                    self.client.set_paused(true);
                }
            }
        };
        self.client.set_paused(false);
        Ok(stopped)
    }

    /// Fetches the committed offsets of newly assigned partitions from Kafka, and schedules a comparison with the
    /// offsets in the database.
    pub(super) async fn fetch_expected_offsets(&mut self) -> Result<(), Error> {
        let unknown = self.client.expected().unknown();
        if unknown.is_empty() {
            return Ok(());
        }
        let committed = self.client.committed(unknown.clone()).await?;

        // A buffered record may date from an earlier assignment, and another member may have rewound its partition
        // since then. Read such a partition again from its committed offset, so that the record overtakes nothing.
        let is_new = |topic: &str, partition| unknown.contains(&(topic.to_owned(), partition));
        if self.buffered.iter().any(|record| is_new(&record.topic, record.partition)) {
            self.client.reassign(is_new).map_err(Error::kafka("failed to restart new partitions"))?;
            self.buffered.retain(|record| !is_new(&record.topic, record.partition));
        }
        self.client.expected().set_committed(&committed);
        self.is_idle = false;
        self.tracker.request_check();
        Ok(())
    }

    /// See [`Tracker::checks`].
    pub(super) fn checks(&self, waiting: &Waiting) -> Vec<Step> {
        let backlog = if !self.buffered.is_empty() {
            Backlog::Buffered
        } else if self.is_idle {
            Backlog::Empty
        } else {
            Backlog::Prefetched
        };
        self.tracker.checks(waiting, backlog)
    }

    /// Discards the buffered records, and calls [`Tracker::rewind`].
    pub(super) async fn rewind(&mut self, offsets: &Offsets) -> Result<(), Error> {
        self.buffered.clear();
        self.tracker.rewind(offsets).await
    }
}
