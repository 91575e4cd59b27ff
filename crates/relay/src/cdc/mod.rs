//! Change data capture: one replica reads the WAL and publishes, and the others stand by (`docs/design/cdc.md`).
//!
//! The stream retries nothing. A row that it cannot send stays pending, and a **sweep** publishes it from the table
//! with the ordinary publish loop. Sweeps run at the start, after a failure, and while an aggregate is blocked.

mod handover;
mod marker;
mod sweep;

use std::{
    collections::HashSet,
    time::{Duration, SystemTime},
};

use messaging::{Avoided, Producer};
use outbox::{Batch, Begin, Begun, Change, Changes, Keeper, Mark, Marks, PendingRow};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    Mode, Options, Report, Setup, TurnError,
    gauges::StreamGauges,
    metrics::BatchMetrics,
    publish::{self, Worker, refresh_unknown_topics},
    records::Decoded,
    tracker::Tracker,
};
pub(crate) use handover::effective_mode;
use marker::Marker;
use sweep::Sweep;

/// When to ask again who reads the log.
const STANDBY: Duration = Duration::from_secs(1);
/// How often the outbox is looked at for what the log does not say.
const LOOK: Duration = Duration::from_millis(250);
/// A batch of so many rows says that more are coming: the next waits so long for them, since the larger a batch, the
/// less a row costs. A single row never waits.
const BUSY: usize = 100;
const PATIENCE: Duration = Duration::from_millis(15);
/// For an orderly end of the stream.
const CLOSE: Duration = Duration::from_secs(5);

/// How a try ended.
enum End {
    /// The stream did not start, and the table was polled instead.
    Polled,
    /// Somebody else reads the log.
    Standby,
    /// As it was told to.
    Stopped,
    /// Nothing is pending, and that was all that was asked for.
    Drained,
}

/// Publishes from the log until `stop`, or until nothing is pending.
pub(crate) async fn run(setup: &Setup, stop: &CancellationToken) -> Report {
    let options = Options { max_shards: 64, ..setup.options.clone() };
    let mut stream = Stream {
        setup,
        sweeper: Worker::new(Setup { options, ..setup.clone() }, Sweep),
        gauges: StreamGauges::new(&setup.source.name),
        keeper: None,
        avoided: Avoided::default(),
        begin: first(setup.mode),
        refused: None,
        tracker: Tracker::new(setup),
    };
    while !stop.is_cancelled() {
        let pause = match stream.go(stop).await {
            Ok(End::Stopped | End::Drained) => break,
            Ok(End::Polled) => Duration::ZERO,
            Ok(End::Standby) => {
                stream.tracker.reset_delay();
                STANDBY
            }
            Err(error) => {
                if matches!(error, TurnError::Send { acknowledged: 1.., .. }) {
                    stream.tracker.reset_delay();
                }
                stream.tracker.failed(&error, true)
            }
        };
        stream.gauges.stands_by();
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = stop.cancelled() => {}
        }
    }
    stream.sweeper.close().await;
    stream.tracker.report
}

/// Who is to end when nothing is pending looks at the table.
fn first(mode: Mode) -> Begin {
    if mode == Mode::UntilDrained { Begin::Anew } else { Begin::ReadOn }
}

struct Stream<'s> {
    setup: &'s Setup,
    sweeper: Worker<Sweep>,
    gauges: StreamGauges,
    /// One that stands by.
    keeper: Option<Keeper>,
    /// What the producers so far have found to be of no use for a while.
    avoided: Avoided,
    begin: Begin,
    /// From where the log was read the last time that the server refused to go on.
    refused: Option<u64>,
    tracker: Tracker<'s>,
}

/// What the keeper knows of the stream that it reads.
struct Flow {
    changes: Changes,
    producer: Producer,
    metrics: BatchMetrics,
    marker: Marker,
    /// Aggregates that wait behind a row that cannot be sent, which the table decides.
    left: HashSet<String>,
    /// Rows that were left in the table, and whose aggregate each is, that the sweep has not seen: the position may not
    /// move past them.
    unswept: Vec<(Mark, String)>,
    /// The position that waits for the sweep.
    held: Option<u64>,
    /// What was committed up to here may have been published from the table.
    swept: u64,
    epochs: i64,
    /// What the stream has said.
    reached: u64,
    /// How many rows the last batch had.
    last: usize,
    /// The transaction that was under way when the one before ended may be marked in part.
    first: bool,
    committed_at: Option<time::OffsetDateTime>,
    beaten: Instant,
    topics_refreshed_at: Instant,
    paused: bool,
}

impl Stream<'_> {
    async fn go(&mut self, stop: &CancellationToken) -> Result<End, TurnError> {
        let session = self.setup.options.direct_session(&self.setup.source);
        let mut keeper = match self.keeper.take() {
            Some(keeper) => keeper,
            None => Keeper::connect(&session).await?,
        };
        if !keeper.keep().await? {
            self.setup.health.ready(self.setup.health_part());
            self.begin = first(self.setup.mode);
            let drained = self.setup.mode == Mode::UntilDrained
                && (keeper.look().await?.paused || !keeper.waits(i64::MAX).await?);
            self.keeper = Some(keeper);
            return Ok(if drained { End::Drained } else { End::Standby });
        }
        // Creating a slot waits for the server's open transactions.
        let Some(begun) = stop.run_until_cancelled(keeper.begin(self.begin)).await else {
            return Ok(End::Stopped);
        };
        let begun = match begun {
            Ok(begun) => begun,
            Err(error) => return self.poll_instead(keeper, error.into(), stop).await,
        };
        // The new slot is as good as any.
        if self.begin == Begin::NewSlot {
            self.begin = Begin::Anew;
        }
        let sweep = begun.sweep;
        let mut flow = self.open(begun, &session).await?;
        // Until the end is known to be a good one.
        self.begin = Begin::Anew;
        let from = flow.reached;
        let end = self.flow(&keeper, &mut flow, sweep, stop).await;
        let Flow { mut changes, producer, marker, .. } = flow;
        let (marked, marks) = marker.close().await;
        changes.confirm(marked);
        // It may wait for the rest of a message from a server that is gone.
        let _closed = tokio::time::timeout(CLOSE, changes.close()).await;
        self.avoided = producer.avoided();
        producer.retire().await;
        if let Err(TurnError::Outbox(error)) = &end
            && error.refuses_log()
            && self.refused.replace(from) == Some(from)
        {
            self.begin = Begin::NewSlot;
        }
        let end = end?;
        marks?;
        self.begin = first(self.setup.mode);
        Ok(end)
    }

    async fn open(&self, begun: Begun, session: &outbox::SessionOptions) -> Result<Flow, TurnError> {
        let Setup { target, options, .. } = self.setup;
        let mut producer =
            Producer::connect(&target.kafka, &self.setup.client_id(), options.connect_timeout()).await?;
        target.check(|topic| producer.partitions(topic))?;
        producer.avoid(self.avoided.clone());
        let Begun { changes, swept, epochs, .. } = begun;
        let reached = changes.confirmed();
        let marker = Marker::start(Marks::connect(session).await?, reached);
        let metrics = BatchMetrics::new(self.setup);
        let (left, beaten) = (HashSet::new(), Instant::now());
        let (first, paused, unswept) = (true, false, Vec::new());
        Ok(Flow {
            changes,
            producer,
            metrics,
            marker,
            left,
            unswept,
            held: None,
            swept,
            epochs,
            reached,
            last: 0,
            first,
            committed_at: None,
            beaten,
            topics_refreshed_at: beaten,
            paused,
        })
    }

    async fn flow(
        &mut self,
        keeper: &Keeper,
        flow: &mut Flow,
        sweep: bool,
        stop: &CancellationToken,
    ) -> Result<End, TurnError> {
        let at = flow.reached;
        if sweep {
            if !self.sweep(keeper, flow, stop).await? {
                return Ok(End::Stopped);
            }
            flow.swept = keeper.swept(Some(at), flow.epochs).await?;
            tracing::info!(
                source = self.setup.source.name,
                "published the table's backlog; now streaming from the WAL"
            );
        } else {
            flow.left = keeper.blocked().await?;
            tracing::info!(source = self.setup.source.name, "resumed streaming from the WAL");
        }
        if self.setup.mode == Mode::UntilDrained {
            return Ok(End::Drained);
        }
        self.setup.health.ready(self.setup.health_part());
        // Before anything newer is sent: somebody may have set an aggregate free while no publisher ran.
        if !self.look(keeper, flow, stop).await? {
            return Ok(End::Stopped);
        }
        let mut looks = tokio::time::interval(LOOK);
        looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let patience = if flow.last >= BUSY { PATIENCE } else { Duration::ZERO };
            tokio::select! {
                () = stop.cancelled() => return Ok(End::Stopped),
                _ = looks.tick() => {
                    if !self.look(keeper, flow, stop).await? {
                        return Ok(End::Stopped);
                    }
                }
                batch = flow.changes.next(self.setup.options.batch_size, patience), if !flow.paused => {
                    self.publish(keeper, flow, batch?).await?;
                }
            }
            let marked = *flow.marker.marked.borrow();
            flow.changes.confirm(marked);
        }
    }

    async fn publish(&mut self, keeper: &Keeper, flow: &mut Flow, batch: Batch) -> Result<(), TurnError> {
        let Batch { mut rows, upto, committed_at } = batch;
        flow.last = rows.len();
        if !rows.is_empty() && (flow.first || flow.reached < flow.swept) {
            let settled = keeper.settled(&rows).await?;
            rows.retain(|row| !settled.contains(&row.id));
        }
        if !flow.left.is_empty() {
            let left = rows.extract_if(.., |row| flow.left.contains(row.aggregate_id()));
            flow.unswept.extend(left.map(|row| (Mark::from(&row), row.aggregate_id().to_owned())));
        }
        if let Some(upto) = upto {
            (flow.reached, flow.first) = (upto, false);
            flow.committed_at = committed_at.or(flow.committed_at);
        }
        if !rows.is_empty() {
            self.send(flow, &rows).await?;
        }
        // Rows that are left in the table are known to nobody before they are swept.
        if !flow.unswept.is_empty() {
            flow.held = flow.held.max(upto);
        } else {
            flow.held = None;
            if upto.is_some() {
                flow.marker.mark(Vec::new(), upto).await?;
            }
        }
        Ok(())
    }

    async fn send(&mut self, flow: &mut Flow, changes: &[Change]) -> Result<(), TurnError> {
        let options = &self.setup.options;
        let rows: Vec<PendingRow<'_>> = changes.iter().map(Change::row).collect();
        let decoded = Decoded::new(&rows);
        let deadline = Instant::now() + Duration::from_millis(options.send_deadline_ms);
        let began = SystemTime::now();
        let Flow { producer, changes: stream, .. } = flow;
        // What comes in the meantime is the next batch: the larger, the less it costs a row.
        let outcome = tokio::select! {
            outcome = producer.send(decoded.records(), deadline) => outcome,
            never = stream.gather(options.batch_size) => match never {},
        };
        refresh_unknown_topics(producer, &outcome, &mut flow.topics_refreshed_at, options.connect_timeout())
            .await;
        let positions = publish::report_acks(self.setup, &rows, &outcome);
        let marks: Vec<Mark> = positions.into_iter().map(|position| Mark::from(&changes[position])).collect();
        flow.metrics.sent(&rows, &outcome, began);
        flow.metrics.published(marks.len());
        self.tracker.report.published += marks.len();
        for (change, ack) in changes.iter().zip(&outcome.acks) {
            if ack.is_none() {
                flow.left.insert(change.aggregate_id().to_owned());
                flow.unswept.push((Mark::from(change), change.aggregate_id().to_owned()));
            }
        }
        let acknowledged = marks.len();
        if !marks.is_empty() {
            flow.marker.mark(marks, None).await?;
        }
        match outcome.failure {
            // Counted already.
            Some(failure) => {
                self.tracker.report.published -= acknowledged;
                Err(TurnError::Send { acknowledged, failure })
            }
            None => Ok(()),
        }
    }
}
