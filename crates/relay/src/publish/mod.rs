//! The publish loop: lock shards, fetch, produce, mark, commit.
//!
//! A **worker** handles one batch at a time, with exclusive use of a Postgres `Session` and a Kafka producer. Its
//! [`Strategy`] chooses which shards to try. Event order does not depend on that choice. A shard's lock is held from
//! the fetch to the commit, so the shard's next batch cannot start before its previous batch has ended.
//!
//! A **shard** is one of 64 groups of aggregates. A **claim** is the Postgres transaction that locks shards and fetches
//! their rows. A **watermark** is the id at which a fetch starts. `outbox/src/claim/mod.rs` explains these terms, and
//! how a rejected row blocks its aggregate.

mod batch_size;
mod link;
mod rejections;
mod strategy;
mod waiting;

use std::time::{Duration, SystemTime};

use messaging::{
    producer::{Producer, ProducerFailure},
    send_failure::THROTTLED,
};
use outbox::{SHARDS, ScanState, Session, Settlement, shared::Sequence};
use runtime::fault::{CrashPoint, crash_if_armed};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    Error, Mode, Report, Setup, Turn, TurnError,
    connector::spilled::Spilled,
    late_copies::Unconfirmed,
    metrics::BatchMetrics,
    routing::{Routes, distinct},
    shared::{Connections, Lease},
    tracker::Tracker,
};
use link::KafkaLink;
pub(crate) use link::refresh_unknown_topics;
use rejections::{DeferredRejections, Rejections, YieldingTopic};
pub(crate) use strategy::{Batch, Choice, Strategy};
use waiting::{Iteration, Wait};

const SAVE_WATERMARK_INTERVAL: Duration = Duration::from_secs(5);
/// A sleeping worker still polls at this interval, to find rows that have been made pending again. It polls less often
/// if the database has many outboxes (see `shared/mod.rs`).
const SLEEP_INTERVAL: Duration = Duration::from_secs(1);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Worker<S> {
    setup: Setup,
    strategy: S,
    /// The `Session` is taken out of this field during an iteration. A database error or a cancellation therefore drops
    /// the `Session`, which closes its connection.
    session: Option<Session>,
    /// Set while `session` is borrowed from the pool.
    lease: Option<Lease>,
    /// The watermarks and other state of the last borrowed `Session`. They are passed to the next borrowed `Session`.
    scan_state: Option<Box<ScanState>>,
    kafka: KafkaLink,
    deferred: DeferredRejections,
    yielding: YieldingTopic,
    metrics: BatchMetrics,
    /// The first shard that the next claim tries to lock.
    next_shard: i16,
    /// Whether the last fetch reached its limit, and so may have left pending rows behind.
    truncated: bool,
    watermark_saved_at: Instant,
}

impl<S: Strategy> Worker<S> {
    /// Creates a worker without connecting. It connects to Postgres and Kafka when it first needs them.
    pub(crate) fn new(setup: Setup, strategy: S) -> Self {
        Self {
            kafka: KafkaLink::new(&setup.options, S::row_limit(&setup)),
            strategy,
            session: None,
            lease: None,
            scan_state: None,
            deferred: DeferredRejections::default(),
            yielding: YieldingTopic::default(),
            metrics: BatchMetrics::new(&setup),
            next_shard: 0,
            truncated: false,
            watermark_saved_at: Instant::now(),
            setup,
        }
    }

    /// Publishes one batch from `shards`.
    async fn publish_batch(
        &mut self,
        session: &mut Session,
        mut producer: Producer,
        shards: &[i16],
    ) -> Result<Turn, TurnError> {
        let Setup { source, options, .. } = &self.setup;

        // 1. Lock shards, starting after the previous claim's last shard. Lock at most `max_rows` shards, which is the
        //    batch's row limit. If send timeouts have shrunk the batch, this cap makes successive claims rotate through
        //    the shards. A shard whose first row keeps failing therefore cannot block the others.
        // 2. Fetch, in a statement of its own.
        let max_rows = self.kafka.max_rows();
        let max_shards = options.max_shards.min(max_rows);
        let claim =
            session.lock_and_fetch(shards, self.next_shard, max_shards as i64, max_rows as i64).await?;
        self.next_shard = (claim.last_shard().unwrap_or(self.next_shard) + 1) % SHARDS;
        fail::fail_point!("relay-claimed", |_| std::process::abort());
        self.truncated = claim.is_truncated();
        self.kafka.batch_size.set_backlog(self.truncated);
        self.strategy.claimed(&claim);
        let updates_blocks = claim.updates_blocks();
        let Some(stamp) = claim.stamp().filter(|_| !claim.is_empty()).cloned() else {
            self.kafka.put_back(producer);
            let otherwise =
                if claim.is_idle() || claim.is_exhaustive() { Turn::Idle } else { Turn::Elsewhere };
            claim.settle(Settlement::default()).await?;
            return Ok(if updates_blocks { Turn::Moved { rows: 0 } } else { otherwise });
        };
        let rows = claim.rows()?;
        let spilled = self.setup.connector.as_ref().map(|connector| Spilled::read(&rows, &*connector.router));

        // 3. Produce by the layouts that the outbox has stored, and wait for the acks.
        let topic_at =
            |position: usize| spilled.as_ref().map_or(rows[position].topic, |one| one.topic(position));
        let topics = distinct((0..rows.len()).map(topic_at));
        let routes = match claim.keep_alive(Routes::find(&self.setup, &stamp, &mut producer, topics)).await {
            Ok(routes) => routes,
            Err(error) => {
                let released = claim.settle(Settlement::default()).await;
                producer.retire().await;
                return released.map_err(TurnError::from).and(Err(error));
            }
        };
        let started = SystemTime::now();
        let mut unconfirmed = Unconfirmed::new(&self.setup, &rows);
        let batch = Batch {
            rows: &rows,
            skip: self.deferred.among(&rows).into_iter().chain(self.yielding.among(&rows)).collect(),
            deadline: self.kafka.deadline(),
            format: options.format,
            spilled: spilled.as_ref(),
            routes: &routes,
        };
        let mut outcome = claim.keep_alive(self.strategy.produce(&mut producer, &claim, batch)).await?;
        self.yielding = YieldingTopic::after(&rows, &outcome);
        let found_invalid_row = self.deferred.defer(&rows, &mut outcome);
        let acknowledged = report_acks(&self.setup, &producer, &rows, &outcome);
        self.metrics.sent(&rows, &outcome, started);
        let cluster = producer.cluster_id();
        claim
            .keep_alive(self.kafka.create_unknown_topics(
                &self.setup,
                cluster,
                &rows,
                spilled.as_ref(),
                &outcome,
            ))
            .await;
        let denied = claim.keep_alive(self.kafka.denied_topics(&self.setup.kafka, &rows, &outcome)).await;

        // 4. Mark the acknowledged rows, and 5. commit. After a crash before the commit, the next worker that locks
        //    these shards sends the rows again.
        let Rejections { waiting, parked } =
            rejections::classify(&source.name, &rows, &outcome, &denied, options);
        let settlement = Settlement {
            acknowledged: &acknowledged,
            waiting: &waiting,
            parked: &parked,
            pass_parked: !options.parked_aggregates_wait,
        };
        let settled = claim.settle(settlement).await;
        self.kafka.finish_batch(producer, &outcome, found_invalid_row).await;
        let (marked, acknowledged) = (settled?, acknowledged.len());
        // A request that got no response can still be on its way to the broker.
        if !matches!(outcome.failure, Some(ProducerFailure::Deadline | ProducerFailure::Silent)) {
            unconfirmed.confirm();
        }
        fail::fail_point!("relay-committed", |_| std::process::abort());
        if marked < acknowledged as u64 {
            tracing::warn!(marked, acknowledged, "some acknowledged rows had already been marked");
        }

        match outcome.failure {
            // The broker has identified the invalid row. Report progress instead of an error, so that the other rows
            // are retried without a backoff.
            Some(ProducerFailure::BadRecord(_)) if found_invalid_row => {
                Ok(Turn::Moved { rows: acknowledged })
            }
            Some(failure) => Err(TurnError::Send { acknowledged, failure }),
            None if acknowledged + waiting.len() + parked.len() == 0 && !updates_blocks => Ok(Turn::Held),
            None => Ok(Turn::Moved { rows: acknowledged }),
        }
    }

    /// Runs one iteration: chooses shards and publishes a batch from them.
    pub(crate) async fn iterate(&mut self) -> Result<Turn, TurnError> {
        let result = self
            .with_session(async |worker, session| {
                if worker.watermark_saved_at.elapsed() > SAVE_WATERMARK_INTERVAL {
                    worker.watermark_saved_at = Instant::now();
                    session.save_watermark().await?;
                }
                let shards =
                    match worker.strategy.choose(session, std::mem::take(&mut worker.truncated)).await? {
                        Choice::Claim(shards) => shards,
                        Choice::Skip(turn) => return Ok(turn),
                    };
                // Connect to Kafka before locking shards, so that a worker that cannot reach Kafka locks nothing.
                let connect = worker.strategy.connect_producer(&worker.setup, session);
                let producer = worker.kafka.take_producer(connect).await?;
                let started = Instant::now();
                let result = worker.publish_batch(session, producer, &shards).await;
                worker.metrics.batch_ended(&result, started.elapsed());
                result
            })
            .await;
        self.strategy.finished(&result);
        result
    }

    /// Iterates until `stop` is cancelled. In [`Mode::UntilDrained`], this also returns once the outbox is drained.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> Report {
        let setup = self.setup.clone();
        let poll_min = Duration::from_millis(setup.options.poll_min_ms);
        let poll_max = Duration::from_millis(setup.options.poll_max_ms);
        let mut tracker = Tracker::new(&setup);
        self.strategy.lane().into_iter().for_each(|lane| tracker.set_lane(lane));
        let mut wake_ups = setup.wake.subscribe();
        let mut poll_interval = poll_min;
        let mut woken_at: Option<Instant> = None;
        while stop.run_until_cancelled(self.strategy.wait_until_needed()).await == Some(true) {
            wake_ups.mark_unchanged();
            let started = Instant::now();
            let result = self.iterate().await.inspect(|turn| tracker.succeeded(*turn));
            let wait = match &result {
                Ok(Turn::Idle) if setup.mode == Mode::UntilDrained && !self.has_scheduled_retries().await => {
                    break;
                }
                Ok(turn) => {
                    let iteration = Iteration {
                        turn: *turn,
                        duration: started.elapsed(),
                        is_truncated: self.truncated,
                        since_wake_up: woken_at.map(|at| at.elapsed()),
                    };
                    Wait::after(iteration, poll_interval, &setup.options)
                }
                Err(error) => Wait::fixed(tracker.failed(error, S::EXCLUSIVE), poll_interval),
            };
            poll_interval = wait.poll_interval;
            let quiet_at = if wait.may_sleep { self.quiet_at().await } else { None };
            self.give_back(result.as_ref().is_ok_and(|turn| turn.published() > 0)).await;
            if let Some(sequence) = quiet_at {
                tokio::select! {
                    () = setup.database.watcher.until_moved(sequence) => poll_interval = poll_min,
                    () = sleep(setup.round_wait(SLEEP_INTERVAL.max(poll_max))) => {}
                    Ok(()) = wake_ups.changed() => woken_at = Some(Instant::now()),
                    () = stop.cancelled() => {}
                }
            } else if !wait.duration.is_zero() {
                tokio::select! {
                    () = sleep(wait.duration) => {}
                    Ok(()) = wake_ups.changed(), if wait.ends_on_wake_up => woken_at = Some(Instant::now()),
                    () = stop.cancelled() => {}
                }
            }
        }
        self.close().await;
        tracker.report
    }

    /// Runs `work` with a connected `Session`. If the `Session` is still usable afterwards, it is kept for the next
    /// call.
    pub(crate) async fn with_session<T>(
        &mut self,
        work: impl AsyncFnOnce(&mut Self, &mut Session) -> Result<T, TurnError>,
    ) -> Result<T, TurnError> {
        let limit = self.setup.options.iteration_timeout();
        let connected = async {
            let mut session = match self.session.take() {
                Some(session) => session,
                None if S::BORROWS => self.borrow().await?,
                None => {
                    if S::EXCLUSIVE {
                        self.kafka.close().await;
                    }
                    self.strategy.connect_session(&self.setup).await?
                }
            };
            let result = work(self, &mut session).await;
            let is_usable = match result {
                Err(TurnError::Outbox(_)) => false,
                Err(TurnError::Kafka(_) | TurnError::Progress { .. }) => !S::EXCLUSIVE,
                _ => true,
            };
            self.session = is_usable.then_some(session);
            result
        };
        // TCP keepalive cannot replace this timeout, because a pooler answers keepalives after the Postgres server
        // behind it has vanished.
        timeout(limit, connected).await.unwrap_or(Err(outbox::Error::Silent(limit).into()))
    }

    /// Borrows a `Session` from the pool. If a Kafka producer is pooled with that `Session`, this borrows the producer
    /// too.
    async fn borrow(&mut self) -> Result<Session, outbox::Error> {
        self.lease = None;
        let scan_state = self.scan_state.take();
        let connect = Box::pin(async {
            Ok(Connections { session: self.strategy.connect_session(&self.setup).await?, producer: None })
        });
        let (Connections { mut session, producer }, lease) =
            self.setup.database.workers.borrow(self.setup.schema.as_deref(), connect).await?;
        self.lease = Some(lease);
        if let Some(state) = scan_state {
            session.replace_scan_state(state);
        }
        if let Some(producer) = producer {
            self.kafka.put_back(producer);
        }
        Ok(session)
    }

    /// Returns the borrowed `Session` and the producer to the pool. Closes them instead if the `Session` has failed.
    async fn give_back(&mut self, has_published: bool) {
        let Some(mut lease) = self.lease.take() else { return };
        let Some(mut session) = self.session.take() else { return self.kafka.close().await };
        self.scan_state = session.replace_scan_state(Box::default());
        if self.scan_state.is_none() {
            return self.kafka.close().await;
        }
        if has_published {
            lease.reserve();
        }
        let connections = Connections { session, producer: self.kafka.release_producer() };
        self.setup.database.workers.give_back(connections, lease);
    }

    /// Returns the state of the outbox's id sequence, so that this worker can sleep until the state changes. Returns
    /// `None` if the worker must keep polling.
    async fn quiet_at(&self) -> Option<Sequence> {
        let session = self.session.as_ref().filter(|_| self.strategy.may_sleep())?;
        let sequence = session.quiet_at()?;
        let has_retries =
            timeout(self.setup.options.connect_timeout(), session.has_scheduled_retries()).await;
        matches!(has_retries, Ok(Ok(false))).then_some(sequence)
    }

    /// Whether a drain must wait for a rejected row's retry. Returns false if the database cannot be reached, or if a
    /// topic is stopped, which makes the drain fail.
    pub(crate) async fn has_scheduled_retries(&self) -> bool {
        let Some(session) = &self.session else { return false };
        self.setup.layouts.stopped_topic().is_none() && session.has_scheduled_retries().await.unwrap_or(false)
    }

    pub(crate) async fn close(mut self) {
        if self.session.is_some() || self.scan_state.is_some() {
            let leave = self.with_session(async |worker, session| Ok(worker.strategy.leave(session).await?));
            if let Ok(Err(error)) = timeout(LEAVE_TIMEOUT, leave).await {
                tracing::debug!(error = telemetry::chain(&error), "failed to leave the list of replicas");
            }
        }
        self.give_back(false).await;
        self.kafka.close().await;
    }
}

/// Reports throttling, and the acknowledged rows. Returns their positions in `rows`. Fault injection can crash the
/// process here, after the acks and before the rows are marked.
pub(crate) fn report_acks(
    setup: &Setup,
    producer: &Producer,
    rows: &[outbox::PendingRow<'_>],
    outcome: &messaging::producer::SendOutcome,
) -> Vec<usize> {
    if producer.is_throttled() {
        setup.kafka_problem.send_replace(THROTTLED.to_owned());
    }
    let mut positions = Vec::with_capacity(rows.len());
    for (position, (row, ack)) in rows.iter().zip(&outcome.acks).enumerate() {
        let Some(ack) = *ack else { continue };
        positions.push(position);
        if let Some(observer) = &setup.observer {
            observer(&crate::Published {
                outbox_id: row.id,
                aggregate_id: row.aggregate_id,
                topic: row.topic,
                ack,
            });
        }
    }
    fail::fail_point!("relay-all-acked", |_| std::process::abort());
    crash_if_armed(CrashPoint::AfterAckBeforeMark, || {
        format!("{} record(s) are in Kafka, no row is marked", positions.len())
    });
    positions
}

/// Waits for all workers and adds up their reports. If one panics, the others are aborted.
pub(crate) async fn join(mut workers: JoinSet<Report>) -> Result<Report, Error> {
    let mut total = Report::default();
    while let Some(report) = workers.join_next().await {
        total.add(report?);
    }
    Ok(total)
}
