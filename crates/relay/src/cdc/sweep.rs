//! In CDC mode, some pending rows are not sent from the WAL. A sweep reads those rows from the outbox table and
//! publishes them.

use std::{collections::HashSet, time::Duration};

use outbox::{Session, cdc::Leader};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{CHECK_INTERVAL, Exit, Stream, StreamState};
use crate::{
    Mode, Setup, Turn, TurnError,
    publish::{Choice, Strategy},
};

/// How often the CDC leader writes a heartbeat to the WAL, so that the replication slot can advance. Otherwise the slot
/// of an idle outbox would never advance, and would retain the WAL of all other writes on the server.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// How often the CDC leader polls the table to detect a row that the replication stream has missed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long [`Stream::sweep`] waits after an iteration that could send nothing.
const NO_PROGRESS_WAIT: Duration = Duration::from_millis(10);

/// How long to poll the table before the next attempt to start the replication stream.
const RETRY_STREAM: Duration = Duration::from_secs(5);

/// The strategy for publishing from the table in CDC mode. It claims the shards that have pending rows. It considers
/// only shards that are assigned to CDC (`outbox_shard.streamed`).
pub(super) struct Sweep;

impl Strategy for Sweep {
    async fn connect_session(&mut self, setup: &Setup) -> Result<Session, outbox::Error> {
        Ok(Session::connect(&setup.options.session(&setup.source)).await?.of_stream())
    }

    async fn choose(&mut self, session: &mut Session, _truncated: bool) -> Result<Choice, outbox::Error> {
        Ok(Choice::claim_or_idle(session.poll().await?.shards))
    }
}

impl Stream<'_> {
    /// Falls back to polling the table, because `cause` prevented the replication stream from starting. Returns once
    /// [`RETRY_STREAM`] has elapsed, so that the caller can try the stream again.
    pub(super) async fn poll_instead(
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
    pub(super) async fn check_outbox(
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
    pub(super) async fn sweep(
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
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = stop.cancelled() => {}
            }
        }
        self.setup.health.ready(self.setup.health_part());
        self.tracker.log_recovery();
        state.epochs = epochs;
        state.unswept.retain(|(row, _)| invisible.contains(&row.id));
        state.skipped_aggregates.extend(state.unswept.iter().map(|(_, aggregate)| aggregate.clone()));
        Ok(true)
    }
}
