//! Publishes from the table what the stream cannot send.

use std::{collections::HashSet, time::Duration};

use outbox::{Keeper, Session};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{End, Flow, LOOK, Stream};
use crate::{
    Mode, Setup, Turn, TurnError,
    publish::{Choice, Strategy},
};

/// How often the stream is made to move although nothing happens.
const BEAT: Duration = Duration::from_secs(10);
/// Between two turns of which the first found nothing that could be sent.
const HELD: Duration = Duration::from_millis(10);

/// How long to poll before the next attempt to start the stream.
const RETRY_STREAM: Duration = Duration::from_secs(5);

/// Claims every shard of the stream that has work.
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
    /// Polls the table for [`RETRY_STREAM`], because `cause` kept the stream from starting.
    pub(super) async fn poll_instead(
        &mut self,
        mut keeper: Keeper,
        cause: TurnError,
        stop: &CancellationToken,
    ) -> Result<End, TurnError> {
        let Setup { source, health, options, mode, .. } = self.setup;
        if keeper.take_shards().await.is_err() {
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
                    return Ok(End::Drained);
                }
                _ => tokio::time::sleep(Duration::from_millis(options.poll_max_ms).min(LOOK)).await,
            }
        }
        Ok(End::Polled)
    }

    /// What the log does not say: a pause, rows that may be tried again, rows that people have decided about.
    pub(super) async fn look(
        &mut self,
        keeper: &Keeper,
        flow: &mut Flow,
        stop: &CancellationToken,
    ) -> Result<bool, TurnError> {
        let look = keeper.look().await?;
        self.gauges.reads(look.end, flow.changes.confirmed(), flow.reached, flow.committed_at);
        flow.paused = look.paused;
        if flow.beaten.elapsed() > BEAT {
            flow.beaten = Instant::now();
            flow.producer.tend();
            keeper.beat().await?;
            // No claim moves the watermark while the stream is publishing.
            self.sweeper
                .with_session(async |_, session| {
                    session.poll().await?;
                    Ok(session.save_watermark().await?)
                })
                .await?;
        }
        if look.paused || !(look.due || !flow.unswept.is_empty() || look.epochs != flow.epochs) {
            return Ok(true);
        }
        // It waits until the table shows what was sent, and who commits may wait for a standby that is away.
        tokio::select! {
            flushed = flow.marker.flush() => flushed?,
            () = stop.cancelled() => return Ok(false),
        }
        if !self.sweep(keeper, flow, stop).await? {
            return Ok(false);
        }
        flow.swept = keeper.swept(None, flow.epochs).await?;
        if flow.unswept.is_empty()
            && let Some(position) = flow.held.take()
        {
            flow.marker.mark(Vec::new(), Some(position)).await?;
        }
        Ok(true)
    }

    /// Publishes what the table has, up to the highest id of now, with the polling core. False if it was stopped, or
    /// is to end with nothing pending and the outbox is paused.
    pub(super) async fn sweep(
        &mut self,
        keeper: &Keeper,
        flow: &mut Flow,
        stop: &CancellationToken,
    ) -> Result<bool, TurnError> {
        let (highest, epochs) = (keeper.highest_id().await?, keeper.look().await?.epochs);
        // What the table does not show yet, this sweep cannot find.
        let unseen = match flow.unswept.as_slice() {
            [] => HashSet::new(),
            rows => keeper.unseen(&rows.iter().map(|(row, _)| *row).collect::<Vec<_>>()).await?,
        };
        let mut tried = false;
        loop {
            if stop.is_cancelled() {
                return Ok(false);
            }
            // Asked before what waits: who is set free in between is seen to wait.
            flow.left = keeper.blocked().await?;
            let drains = self.setup.mode == Mode::UntilDrained;
            let look = keeper.look().await?;
            if look.paused && drains {
                return Ok(false);
            }
            let retries = drains && self.sweeper.has_scheduled_retries().await;
            // With thousands that wait, one is always due: the next look is soon enough.
            if (tried || !look.due) && !retries && !keeper.waits(highest).await? {
                break;
            }
            tried = true;
            let pause = match self.sweeper.iterate().await {
                Ok(Turn::Moved { rows }) => {
                    self.tracker.succeeded(rows);
                    continue;
                }
                Ok(_) if look.paused => {
                    self.setup.health.ready(self.setup.health_part());
                    LOOK
                }
                Ok(_) => HELD,
                // Another replica may reach it, and publish from the log.
                Err(error @ TurnError::Kafka(_)) => return Err(error),
                Err(error) => self.tracker.failed(&error, false),
            };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = stop.cancelled() => {}
            }
        }
        self.setup.health.ready(self.setup.health_part());
        flow.epochs = epochs;
        flow.unswept.retain(|(row, _)| unseen.contains(&row.id));
        flow.left.extend(flow.unswept.iter().map(|(_, aggregate)| aggregate.clone()));
        Ok(true)
    }
}
