//! Change data capture (CDC): publishes new rows from the WAL. See `docs/design/cdc.md`.
//!
//! The **leader** is the replica that holds the leader lock, an advisory lock that [`Leader`] takes. Only the leader
//! reads the WAL. The other replicas stand by.
//!
//! The **stream** is the leader's logical replication stream. The leader tries only once to send each row from the
//! stream. If that attempt fails, the row stays pending. A **sweep** publishes such rows by reading the outbox table,
//! with the ordinary publish loop.
//!
//! Every stream starts with a sweep, because only the table shows every pending row. A sweep also runs in each of these
//! cases:
//!
//! * Rows from the stream were left unsent.
//! * The stream has missed a row.
//! * A retry is due.
//! * Published or parked rows have been made pending again.

mod handover;
mod marker;
mod sweep;

use std::{
    collections::HashSet,
    time::{Duration, SystemTime},
};

use messaging::producer::{Avoided, Producer};
use outbox::{
    PendingRow, Session,
    cdc::{Change, Changes, Leader, Mark, Marks, StartedStream, StreamStart},
    kafka::Stamp,
    wal::WalBatch,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    Mode, Options, Report, Setup, Turn, TurnError,
    gauges::StreamGauges,
    late_copies::Unconfirmed,
    metrics::BatchMetrics,
    publish::{self, Worker, refresh_unknown_topics},
    records::Decoded,
    routing::{Routes, distinct},
    tracker::Tracker,
};
pub(crate) use handover::effective_mode;
use marker::Marker;
use sweep::Sweep;

/// How often a standby replica tries to take the leader lock.
const STANDBY_WAIT: Duration = Duration::from_secs(1);
/// How often the leader queries the outbox for changes that the replication stream does not report, such as an operator
/// pausing the outbox.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A batch of at least this many rows suggests that more are coming, so the next batch waits for [`BATCH_LINGER`].
const BUSY_BATCH_ROWS: usize = 100;
/// How long a batch waits for more rows if the previous batch had at least [`BUSY_BATCH_ROWS`]. Larger batches cost
/// less per row.
const BATCH_LINGER: Duration = Duration::from_millis(15);
/// A row can arrive from the WAL before it is visible to queries. This is the longest wait for such rows to become
/// visible. Rows that are still invisible after this wait are skipped, and are later published from the table.
const VISIBILITY_WAIT: Duration = Duration::from_millis(100);
/// The time limit for closing the replication connection cleanly.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the CDC leader writes a heartbeat to the WAL, so that the replication slot can advance. Otherwise the slot
/// of an idle outbox would never advance, and would retain the WAL of all other writes on the server.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// How often the CDC leader polls the table to detect a row that the replication stream has missed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long [`Stream::sweep`] waits after an iteration that could send nothing.
const NO_PROGRESS_WAIT: Duration = Duration::from_millis(10);
/// How long to poll the table before the next attempt to start the replication stream.
const RETRY_STREAM: Duration = Duration::from_secs(5);

/// The ways in which [`Stream::try_lead`] can end without an error.
enum Exit {
    /// The replication stream could not start, and the table was polled instead.
    Polled,
    /// The Postgres publication has changed. The replication stream may have omitted rows, and must start again.
    PublicationChanged,
    /// Another replica is the leader.
    Standby,
    /// A stop was requested. In [`Mode::UntilDrained`], a paused outbox also causes this exit.
    Stopped,
    /// Nothing is left to publish in [`Mode::UntilDrained`].
    Drained,
}

/// Publishes from the WAL until `stop` is cancelled. In [`Mode::UntilDrained`], this also returns once the outbox is
/// drained.
pub(crate) async fn run(setup: &Setup, stop: &CancellationToken) -> Report {
    let options = Options { max_shards: 64, ..setup.options.clone() };
    let mut stream = Stream {
        setup,
        sweeper: Worker::new(Setup { options, ..setup.clone() }, Sweep),
        gauges: StreamGauges::new(&setup.source.name),
        leader: None,
        avoided: Avoided::default(),
        next_start: StreamStart::SameSlot,
        failed_start_lsn: None,
        tracker: Tracker::new(setup),
    };
    while !stop.is_cancelled() {
        let pause = match stream.try_lead(stop).await {
            Ok(Exit::Stopped | Exit::Drained) => break,
            Ok(Exit::Polled | Exit::PublicationChanged) => Duration::ZERO,
            Ok(Exit::Standby) => {
                stream.tracker.reset_delay();
                STANDBY_WAIT
            }
            Err(error) => {
                if matches!(error, TurnError::Send { acknowledged: 1.., .. }) {
                    stream.tracker.reset_delay();
                }
                stream.tracker.failed(&error, true)
            }
        };
        stream.gauges.record_inactive();
        stop.run_until_cancelled(tokio::time::sleep(pause)).await;
    }
    stream.sweeper.close().await;
    stream.tracker.report
}

struct Stream<'s> {
    setup: &'s Setup,
    sweeper: Worker<Sweep>,
    gauges: StreamGauges,
    /// While this replica stands by, it keeps this Postgres connection open for its next attempt to take the leader
    /// lock.
    leader: Option<Leader>,
    /// Kafka partitions that recently refused writes. They are kept here so that a replacement producer avoids them
    /// too.
    avoided: Avoided,
    next_start: StreamStart,
    /// If Postgres ends a replication stream with an error, the stream's start LSN is stored here. If a second stream
    /// from the same LSN fails too, the replication slot is recreated.
    failed_start_lsn: Option<u64>,
    tracker: Tracker<'s>,
}

/// The leader's state for one open replication stream.
struct StreamState {
    changes: Changes,
    producer: Producer,
    metrics: BatchMetrics,
    marker: Marker,
    /// The next query of the leader's session proves that the last batch was sent under the leader lock.
    last_batch: Unconfirmed,
    /// Aggregates that have an unsent row in the table. Their later rows from the WAL are skipped to preserve order.
    /// Each call to [`Stream::sweep`] rebuilds this set.
    skipped_aggregates: HashSet<String>,
    /// Rows from the WAL that were not sent, each with its aggregate id. The replication slot must not advance past
    /// them until [`Stream::sweep`] has found them in the table.
    unswept: Vec<(Mark, String)>,
    /// The LSN to which the replication slot may advance once a sweep has found all the unsent rows in `unswept`.
    deferred_lsn: Option<u64>,
    /// [`Stream::sweep`] may already have published the rows that were committed up to this LSN. When such a row
    /// arrives from the WAL, the leader first checks in the table whether the row still needs to be sent.
    swept_lsn: u64,
    /// The sum of the counter `outbox_shard.epoch` over all shards, read before the last [`Stream::sweep`]. A shard's
    /// counter grows when its rows become pending again, so a changed sum means that the table must be read again.
    epochs: i64,
    /// The replication stream has delivered every transaction that was committed up to this LSN.
    received_lsn: u64,
    /// The number of rows in the previous batch. If it is at least [`BUSY_BATCH_ROWS`], the next batch waits for more
    /// rows.
    last_batch_rows: usize,
    /// The commit time of the newest transaction received.
    committed_at: Option<time::OffsetDateTime>,
    /// The id of the oldest pending row at the last poll of the table.
    oldest_pending: Option<i64>,
    polled_at: Instant,
    heartbeat_at: Instant,
    topics_refreshed_at: Instant,
    paused: bool,
}

impl Stream<'_> {
    /// Tries to take the leader lock. If that succeeds, publishes until the replication stream ends.
    async fn try_lead(&mut self, stop: &CancellationToken) -> Result<Exit, TurnError> {
        let mut leader = match self.leader.take() {
            Some(leader) => leader,
            None => Leader::connect(&self.setup.direct_session()).await?,
        };
        if !leader.try_acquire().await? {
            self.setup.health.ready(self.setup.health_part());
            self.next_start = StreamStart::SameSlot;
            let drained = self.setup.mode == Mode::UntilDrained
                && (leader.status().await?.paused || !leader.has_pending_up_to(i64::MAX).await?);
            self.leader = Some(leader);
            return Ok(if drained { Exit::Drained } else { Exit::Standby });
        }
        // This call must be cancellable, because creating a replication slot waits for all open transactions.
        let Some(started) = stop.run_until_cancelled(leader.start_stream(self.next_start)).await else {
            return Ok(Exit::Stopped);
        };
        let started = match started {
            Ok(started) => started,
            Err(error) => return self.poll_instead(leader, error.into(), stop).await,
        };
        // If `next_start` asked for a new replication slot, that slot now exists. Do not recreate it in the next
        // attempt.
        self.next_start = StreamStart::SameSlot;
        let mut state = self.open(started).await?;
        let from = state.received_lsn;
        let exit = self.stream_changes(&leader, &mut state, stop).await;
        // Without this query, every stop under load would repair the last batch.
        if exit.is_ok() && !state.last_batch.is_empty() && leader.status().await.is_ok() {
            state.last_batch.confirm();
        }
        let StreamState { mut changes, producer, marker, .. } = state;
        let (marked, marker_result) = marker.close().await;
        changes.confirm(marked);
        // Close with a timeout. If the server has vanished in the middle of a message, closing would wait for the rest
        // of that message.
        let _closed = tokio::time::timeout(CLOSE_TIMEOUT, changes.close()).await;
        self.avoided = producer.avoided();
        producer.retire().await;
        if let Err(TurnError::Outbox(error)) = &exit
            && error.refuses_log()
            && self.failed_start_lsn.replace(from) == Some(from)
        {
            self.next_start = StreamStart::NewSlot;
        }
        let exit = exit?;
        marker_result?;
        if matches!(exit, Exit::PublicationChanged) {
            tracing::warn!(
                source = self.setup.source.name,
                "the publication has changed; restarting the stream"
            );
            // Recreate the replication slot. Because of the publication change, the stream may omit rows that open
            // transactions have written. Creating a slot waits for those transactions, so the next sweep finds their
            // rows in the table.
            self.next_start = StreamStart::NewSlot;
        }
        // In `Mode::UntilDrained`, rows are published only from the table, and the replication slot is never read.
        // Advance the slot explicitly, or it would retain WAL indefinitely.
        if self.setup.mode == Mode::UntilDrained {
            stop.run_until_cancelled(leader.advance_slot()).await.transpose()?;
        }
        Ok(exit)
    }

    async fn open(&self, started: StartedStream) -> Result<StreamState, TurnError> {
        let Setup { kafka, options, .. } = self.setup;
        let mut producer =
            Producer::connect(kafka, &self.setup.client_id(), options.connect_timeout()).await?;
        producer.avoid(self.avoided.clone());
        let StartedStream { changes, swept, epochs } = started;
        let received_lsn = changes.confirmed();
        let marker = Marker::start(Marks::connect(&self.setup.direct_session()).await?, received_lsn);
        let metrics = BatchMetrics::new(self.setup);
        let now = Instant::now();
        Ok(StreamState {
            changes,
            producer,
            metrics,
            marker,
            last_batch: Unconfirmed::new(self.setup, &[]),
            skipped_aggregates: HashSet::new(),
            unswept: Vec::new(),
            deferred_lsn: None,
            swept_lsn: swept,
            epochs,
            received_lsn,
            last_batch_rows: 0,
            oldest_pending: None,
            polled_at: now,
            committed_at: None,
            heartbeat_at: now,
            topics_refreshed_at: now,
            paused: false,
        })
    }

    async fn stream_changes(
        &mut self,
        leader: &Leader,
        state: &mut StreamState,
        stop: &CancellationToken,
    ) -> Result<Exit, TurnError> {
        if !self.sweep(leader, state, stop).await? {
            return Ok(Exit::Stopped);
        }
        state.swept_lsn = leader.record_sweep(Some(state.received_lsn), state.epochs).await?;
        tracing::info!(
            source = self.setup.source.name,
            "published the table's backlog; now streaming from the WAL"
        );
        if self.setup.mode == Mode::UntilDrained {
            return Ok(Exit::Drained);
        }
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let linger = if state.last_batch_rows >= BUSY_BATCH_ROWS { BATCH_LINGER } else { Duration::ZERO };
            tokio::select! {
                () = stop.cancelled() => return Ok(Exit::Stopped),
                _ = checks.tick() => {
                    if !self.check_outbox(leader, state, stop).await? {
                        return Ok(Exit::Stopped);
                    }
                }
                batch = state.changes.next(self.setup.options.batch_size, linger), if !state.paused => {
                    if !self.publish(leader, state, batch?).await? {
                        return Ok(Exit::PublicationChanged);
                    }
                }
            }
            let marked = *state.marker.marked_lsn.borrow();
            state.changes.confirm(marked);
        }
    }

    /// Sends one batch from the WAL. Returns false, and sends nothing, if the Postgres publication has changed.
    async fn publish(
        &mut self,
        leader: &Leader,
        state: &mut StreamState,
        batch: WalBatch<Change>,
    ) -> Result<bool, TurnError> {
        let WalBatch { mut rows, upto, committed_at } = batch;
        state.last_batch_rows = rows.len();
        if !rows.is_empty() && state.received_lsn < state.swept_lsn {
            let settled = leader.settled(&rows).await?;
            rows.retain(|row| !settled.contains(&row.id));
        }
        let mut stamp = None;
        if !rows.is_empty() {
            let (changed, found, invisible) =
                tokio::try_join!(leader.publication_changed(), leader.stamp(), await_visible(leader, &rows))?;
            stamp = found;
            state.last_batch.confirm();
            if changed {
                return Ok(false);
            }
            // The outbox has no stamp while a cut is being made.
            let waiting = rows.iter().filter(|row| stamp.is_none() || invisible.contains(&row.id));
            state.skipped_aggregates.extend(waiting.map(|row| row.aggregate_id().to_owned()));
        }
        if !state.skipped_aggregates.is_empty() {
            let skipped = rows.extract_if(.., |row| state.skipped_aggregates.contains(row.aggregate_id()));
            state.unswept.extend(skipped.map(|row| (Mark::from(&row), row.aggregate_id().to_owned())));
        }
        if let Some(upto) = upto {
            state.received_lsn = upto;
            state.committed_at = committed_at.or(state.committed_at);
        }
        if let Some(stamp) = stamp.filter(|_| !rows.is_empty()) {
            self.send(leader, state, &stamp, &rows).await?;
        }
        // Do not advance the replication slot while `unswept` lists rows that were read from the WAL but not sent. That
        // list exists only in memory, so a replica that resumed from a later LSN would miss those rows.
        if !state.unswept.is_empty() {
            state.deferred_lsn = state.deferred_lsn.max(upto);
        } else {
            state.deferred_lsn = None;
            if upto.is_some() {
                state.marker.mark(Vec::new(), upto).await?;
            }
        }
        Ok(true)
    }

    async fn send(
        &mut self,
        leader: &Leader,
        state: &mut StreamState,
        stamp: &Stamp,
        changes: &[Change],
    ) -> Result<(), TurnError> {
        let Setup { options, .. } = self.setup;
        let rows: Vec<PendingRow<'_>> = changes.iter().map(Change::row).collect();
        let topics = distinct(rows.iter().map(|row| row.topic));
        let routes = Routes::find(self.setup, stamp, &mut state.producer, topics).await?;
        let decoded = Decoded::new(&rows);
        state.last_batch = Unconfirmed::new(self.setup, &rows);
        let deadline = Instant::now() + Duration::from_millis(options.send_deadline_ms);
        let started = SystemTime::now();
        let StreamState { producer, changes: stream, .. } = state;
        let send = routes.send_streamed(producer, decoded.records(options.format), deadline, leader.stamp());
        // Keep reading the WAL during the send. This makes the next batch larger, and larger batches cost less per row.
        let outcome = tokio::select! {
            outcome = send => outcome?,
            never = stream.gather(options.batch_size) => match never {},
        };
        refresh_unknown_topics(producer, &outcome, &mut state.topics_refreshed_at, options.connect_timeout())
            .await;
        let positions = publish::report_acks(self.setup, producer, &rows, &outcome);
        let marks: Vec<Mark> = positions.into_iter().map(|position| Mark::from(&changes[position])).collect();
        state.metrics.sent(&rows, &outcome, started);
        state.metrics.published(marks.len());
        self.tracker.report.published += marks.len();
        for (change, ack) in changes.iter().zip(&outcome.acks) {
            if ack.is_none() {
                state.skipped_aggregates.insert(change.aggregate_id().to_owned());
                state.unswept.push((Mark::from(change), change.aggregate_id().to_owned()));
            }
        }
        let acknowledged = marks.len();
        if !marks.is_empty() {
            state.marker.mark(marks, None).await?;
        }
        match outcome.failure {
            // `Tracker::failed` adds the acknowledged rows to the report. Subtract them so that they count only once.
            Some(failure) => {
                self.tracker.report.published -= acknowledged;
                Err(TurnError::Send { acknowledged, failure })
            }
            None => Ok(()),
        }
    }

    /// Falls back to polling the table, because `cause` prevented the replication stream from starting. Returns once
    /// [`RETRY_STREAM`] has elapsed, so that the caller can try the stream again.
    async fn poll_instead(
        &mut self,
        mut leader: Leader,
        cause: TurnError,
        stop: &CancellationToken,
    ) -> Result<Exit, TurnError> {
        let Setup { source, health, options, mode, .. } = self.setup;
        if leader.take_shards().await.is_err() {
            return Err(cause);
        }
        crate::metrics::failed(&source.name, &cause);
        let error = telemetry::chain(&cause);
        tracing::error!(source = source.name, error, "cannot start the replication stream; polling instead");
        let retry_at = Instant::now() + RETRY_STREAM;
        while Instant::now() < retry_at && !stop.is_cancelled() {
            let turn = self.sweeper.iterate().await?;
            health.ready(self.setup.health_part());
            match turn {
                Turn::Moved { rows } => self.tracker.report.published += rows,
                Turn::Idle if *mode == Mode::UntilDrained && !self.sweeper.has_scheduled_retries().await => {
                    return Ok(Exit::Drained);
                }
                _ => tokio::time::sleep(Duration::from_millis(options.poll_max_ms).min(CHECK_INTERVAL)).await,
            }
        }
        Ok(Exit::Polled)
    }

    /// Checks for changes that the replication stream does not report: a paused outbox, retries that are due, and rows
    /// that an operator has made pending again. Also writes the WAL heartbeat when it is due. If rows must be published
    /// from the table, this calls [`Self::sweep`]. Returns false if `stop` is cancelled.
    async fn check_outbox(
        &mut self,
        leader: &Leader,
        state: &mut StreamState,
        stop: &CancellationToken,
    ) -> Result<bool, TurnError> {
        let status = leader.status().await?;
        state.last_batch.confirm();
        self.gauges.record_active(
            status.end,
            state.changes.confirmed(),
            state.received_lsn,
            state.committed_at,
        );
        state.paused = status.paused;
        if state.heartbeat_at.elapsed() > HEARTBEAT_INTERVAL {
            state.heartbeat_at = Instant::now();
            leader.emit_heartbeat().await?;
            leader.check_slot_is_read().await?;
        }
        let is_stuck = state.polled_at.elapsed() > POLL_INTERVAL && self.has_stuck_row(state).await?;
        if status.paused
            || !(status.due || is_stuck || !state.unswept.is_empty() || status.epochs != state.epochs)
        {
            return Ok(true);
        }
        // Wait until the rows that were sent from the WAL are marked as published, so that the sweep does not send them
        // again. A row cannot be marked until its commit is visible, and that commit may be waiting for an unavailable
        // synchronous standby. The wait must therefore be cancellable.
        tokio::select! {
            flushed = state.marker.flush() => flushed?,
            () = stop.cancelled() => return Ok(false),
        }
        if !self.sweep(leader, state, stop).await? {
            return Ok(false);
        }
        state.swept_lsn = leader.record_sweep(None, state.epochs).await?;
        if state.unswept.is_empty()
            && let Some(position) = state.deferred_lsn.take()
        {
            state.marker.mark(Vec::new(), Some(position)).await?;
        }
        Ok(true)
    }

    /// Polls the table, and returns whether its oldest pending row is the same as at the previous poll. If so, the
    /// replication stream has missed that row, or is far behind.
    async fn has_stuck_row(&mut self, state: &mut StreamState) -> Result<bool, TurnError> {
        state.polled_at = Instant::now();
        let poll = async |_: &mut _, session: &mut Session| {
            let pending = session.poll().await?;
            // Save the watermark, which is the id at which searches for pending rows start. Normally, each fetch from
            // the table advances the watermark. No such fetch runs while rows are published from the WAL.
            session.save_watermark().await?;
            Ok(pending.oldest_id)
        };
        let oldest = self.sweeper.with_session(poll).await?.filter(|_| !state.paused);
        let is_stuck = std::mem::replace(&mut state.oldest_pending, oldest) == oldest && oldest.is_some();
        if is_stuck {
            let (source, outbox_id) = (&self.setup.source.name, oldest);
            tracing::warn!(
                source,
                outbox_id,
                "the stream has not delivered a pending row; publishing from the table"
            );
        }
        Ok(is_stuck)
    }

    /// Publishes the table's pending rows up to the highest id that was allocated before this call. It skips rows that
    /// await a retry, and rows whose aggregate is blocked. Returns false if `stop` is cancelled. In
    /// [`Mode::UntilDrained`], it also returns false if the outbox is paused.
    async fn sweep(
        &mut self,
        leader: &Leader,
        state: &mut StreamState,
        stop: &CancellationToken,
    ) -> Result<bool, TurnError> {
        let (highest, epochs) = (leader.highest_id().await?, leader.status().await?.epochs);
        // A row can arrive from the WAL before it is visible in the table. This sweep cannot publish such a row. Keep
        // it in `unswept`, the list of unsent rows from the WAL, so that a later sweep publishes it.
        let invisible = match state.unswept.as_slice() {
            [] => HashSet::new(),
            rows => leader.unseen(&rows.iter().map(|(row, _)| *row).collect::<Vec<_>>()).await?,
        };
        let mut tried = false;
        loop {
            if stop.is_cancelled() {
                return Ok(false);
            }
            // Query the blocked aggregates first, and the pending rows second. If an aggregate is unblocked between the
            // two queries, the second query finds its rows.
            state.skipped_aggregates = leader.blocked().await?;
            let drains = self.setup.mode == Mode::UntilDrained;
            let status = leader.status().await?;
            if status.paused && drains {
                return Ok(false);
            }
            let retries = drains && self.sweeper.has_scheduled_retries().await;
            // Run at least one iteration even if no row seems pending. The iteration sends the retries that are due,
            // and checks that the watermark is still valid. Do not wait for all retries here, because with thousands of
            // blocked aggregates some retry is always due. The next `check_outbox` handles the remaining retries.
            if tried && !retries && !leader.has_pending_up_to(highest).await? {
                break;
            }
            tried = true;
            let pause = match self.sweeper.iterate().await {
                Ok(turn @ Turn::Moved { .. }) => {
                    self.tracker.succeeded(turn);
                    continue;
                }
                Ok(_) if status.paused => {
                    self.setup.health.ready(self.setup.health_part());
                    CHECK_INTERVAL
                }
                Ok(_) => NO_PROGRESS_WAIT,
                // Returning the error releases the CDC leader lock. Another replica may be able to reach Kafka, and can
                // then take over.
                Err(error @ TurnError::Kafka(_)) => return Err(error),
                Err(error) => self.tracker.failed(&error, false),
            };
            stop.run_until_cancelled(tokio::time::sleep(pause)).await;
        }
        self.setup.health.ready(self.setup.health_part());
        self.tracker.log_recovery();
        state.epochs = epochs;
        state.unswept.retain(|(row, _)| invisible.contains(&row.id));
        state.skipped_aggregates.extend(state.unswept.iter().map(|(_, aggregate)| aggregate.clone()));
        Ok(true)
    }
}

/// Waits up to [`VISIBILITY_WAIT`] for `rows` to become visible to queries. Returns the ids of the rows that are still
/// invisible.
///
/// A commit appears in the WAL before a synchronous standby has confirmed it. A failover could still undo that commit,
/// so its events must not be sent yet.
async fn await_visible(leader: &Leader, rows: &[Change]) -> Result<HashSet<i64>, outbox::Error> {
    let (rows, started): (Vec<Mark>, _) = (rows.iter().map(Mark::from).collect(), Instant::now());
    loop {
        let invisible = leader.unseen(&rows).await?;
        if invisible.is_empty() || started.elapsed() > VISIBILITY_WAIT {
            return Ok(invisible);
        }
        tokio::time::sleep(started.elapsed() / 4).await;
    }
}
