//! Reads each outbox's backlog, drift, bridges and publisher replicas, and judges its health.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use messaging::send_failure::SendFailure;
use outbox::{
    admin::{Retained, finding::Level, recent_kafka_problem, retained},
    bridge, connector,
    drift::{Part, drift, drift_interval},
    kafka::unfinished_repartition,
    maintenance::recent_overdue,
    replicas::observe_replicas,
    timers,
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{History, Kind};
use crate::{
    Database, Error, Pool, Result,
    stored_kafka::StoredKafka,
    timed::{self, ReadError},
};

/// An outbox is behind if its oldest pending row has waited this long.
const BEHIND_MS: u64 = 10_000;
/// With this many pending rows, an outbox that is not behind is still catching up.
const CATCHING_UP_ROWS: i64 = 1000;

/// Fails quickly if a migration has locked the outbox. Without this check, each sample would leave one more Postgres
/// session waiting for the lock.
const FAIL_IF_LOCKED: &str =
    "set local lock_timeout = '1s'; select from outbox, outbox_control, outbox_blocked limit 0";
const RETRIES_AND_TOPICS: &str = "
    select (select count(*) from outbox_blocked where retry_at is not null) as retrying,
           array(select distinct encode(convert_to(topic, 'SQL_ASCII'), 'escape')
                   from (select topic from outbox order by id desc limit 1000) newest) as topics,
           has_table_privilege(to_regclass('outbox_timers'), 'select') is true as sees_timers";

/// One sample of an outbox.
#[derive(Clone)]
pub struct Outbox {
    /// The outbox's name.
    pub name: String,
    /// Its database.
    pub database: Database,
    /// Its figures, or why they are unknown.
    pub backlog: Result<Backlog, ReadError>,
    /// Whether the outbox lacks a migration. The error in `backlog` then names `migrate`.
    is_outdated: bool,
    /// Its figures in the last hour.
    pub history: Histories,
}

/// An outbox's figures in the last hour.
#[derive(Clone, Default)]
pub struct Histories {
    /// The number of pending rows.
    pub pending: History,
    /// The age of the oldest pending row.
    pub oldest_seconds: History,
    /// The publish rate of all replicas.
    pub rows_per_second: History,
}

/// The figures of one outbox.
#[derive(Clone, Serialize, ToSchema)]
pub struct Backlog {
    /// The number of rows that are waiting to be published. Above 10,000, this is an estimate.
    pub pending: i64,
    /// The age of the oldest pending row.
    pub oldest_pending_age_ms: u64,
    parked: i64,
    /// The number of rows that failed to publish, and that a publisher will retry.
    retrying: i64,
    /// Whether an operator has paused publishing.
    pub paused: bool,
    /// Whether a timer has been due for over a minute. It is false if the console may not read the timers.
    has_overdue_timer: bool,
    /// Whether partition maintenance needs an operator. `doctor` gives the cause.
    has_overdue_partition: bool,
    /// The running publisher replicas of this outbox.
    pub replicas: Vec<Replica>,
    /// False if the console's database role cannot read the list of replicas.
    #[serde(skip)]
    pub sees_replicas: bool,
    /// The topics of the newest rows.
    #[serde(skip)]
    pub(super) topics: Vec<String>,
    /// The bridges that append to this outbox.
    #[serde(skip)]
    pub bridges: Vec<bridge::Status>,
    /// The state of the slot in connector mode.
    #[serde(skip)]
    pub stream: Option<connector::Status>,
    /// It is `None` if the console's database role cannot read it.
    #[serde(skip)]
    pub(super) kafka: Option<StoredKafka>,
    /// The recent report of a publisher whose brokers are another cluster. It names both clusters.
    #[serde(skip)]
    pub(super) foreign_cluster: Option<String>,
    #[serde(skip)]
    is_paused_by_repartition: bool,
    #[serde(skip)]
    drift: DriftCheck,
    #[serde(skip)]
    retained: Retained,
    /// The first and the latest sample of the current stall, in which rows are pending and no replica is seen to
    /// publish. `oldest_pending_age_ms` ignores republished rows, so only this detects that they are stuck.
    #[serde(skip)]
    stalled: Option<(Instant, Instant)>,
}

/// The result of the last check of the schema, which costs more than a sample and so runs less often.
#[derive(Clone, Copy)]
struct DriftCheck {
    has_problem: bool,
    next_at: Instant,
}

/// A running publisher replica.
#[derive(Clone, Serialize, ToSchema)]
pub struct Replica {
    /// The name under which the replica has announced itself.
    pub name: String,
    /// The fraction of the recently published rows that this replica sent.
    pub share: f64,
    /// The replica's publish rate. It is null until the console has seen two reports of the replica.
    pub rows_per_second: Option<f64>,
    /// Whether the replica has updated its row between the last two samples.
    #[serde(skip)]
    has_reported: bool,
    #[serde(skip)]
    report: outbox::replicas::Replica,
}

/// The health of an outbox. The variants are ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "docs/operations/console.md describes each state")]
pub enum State {
    Unreachable,
    BrokenBridge,
    StoppedStream,
    Gap,
    Drift,
    ForeignCluster,
    UnfinishedRepartition,
    Paused,
    NoPublisher,
    Behind,
    OverdueTimers,
    RetainedWal,
    FailedRows,
    OverduePartitions,
    FullNotifyQueue,
    PublisherUnknown,
    CatchingUp,
    UpToDate,
}

impl State {
    /// The words that pages and commands show.
    pub fn label(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::BrokenBridge => "broken bridge",
            Self::StoppedStream => "stopped stream",
            Self::Gap => "gap",
            Self::Drift => "schema drift",
            Self::ForeignCluster => "another cluster",
            Self::UnfinishedRepartition => "unfinished repartition",
            Self::Paused => "paused",
            Self::NoPublisher => "no publisher",
            Self::Behind => "behind",
            Self::OverdueTimers => "overdue timers",
            Self::FailedRows => "failed rows",
            Self::OverduePartitions => "overdue partitions",
            Self::RetainedWal => "retained WAL",
            Self::FullNotifyQueue => "filling NOTIFY queue",
            Self::PublisherUnknown => "publisher unknown",
            Self::CatchingUp => "catching up",
            Self::UpToDate => "up to date",
        }
    }

    /// Failed rows have one finding for all outboxes, whatever their states are.
    pub(super) fn kind(self) -> Option<Kind> {
        Some(match self {
            Self::Unreachable => Kind::Unreachable,
            Self::BrokenBridge => Kind::BrokenBridge,
            Self::StoppedStream => Kind::StoppedStream,
            Self::Gap => Kind::OutboxGap,
            Self::Drift => Kind::SchemaDrift,
            Self::ForeignCluster => Kind::ForeignCluster,
            Self::UnfinishedRepartition => Kind::UnfinishedRepartition,
            Self::Paused => Kind::OutboxPaused,
            Self::NoPublisher => Kind::NoPublisher,
            Self::Behind => Kind::OutboxBehind,
            Self::OverdueTimers => Kind::OverdueTimers,
            Self::OverduePartitions => Kind::OverduePartitions,
            Self::RetainedWal => Kind::RetainedWal,
            Self::FullNotifyQueue => Kind::FullNotifyQueue,
            Self::PublisherUnknown => Kind::PublisherUnknown,
            Self::FailedRows | Self::CatchingUp | Self::UpToDate => return None,
        })
    }

    /// Whether the outbox needs no operator.
    pub fn is_healthy(self) -> bool {
        self >= Self::CatchingUp
    }
}

impl Outbox {
    /// The worst state that applies.
    pub fn state(&self) -> State {
        let Ok(backlog) = &self.backlog else {
            return if self.is_outdated { State::Drift } else { State::Unreachable };
        };
        let stalled_for = backlog.stalled.map_or(Duration::ZERO, |(first, latest)| latest - first);
        let conditions = [
            (backlog.bridges.iter().any(|bridge| bridge.problem.is_some()), State::BrokenBridge),
            (backlog.stream.as_ref().is_some_and(|stream| stream.is_stopped), State::StoppedStream),
            (backlog.stream.as_ref().is_some_and(|stream| stream.problem.is_some()), State::Gap),
            (backlog.drift.has_problem, State::Drift),
            (backlog.foreign_cluster.is_some(), State::ForeignCluster),
            (backlog.is_paused_by_repartition, State::UnfinishedRepartition),
            (backlog.paused, State::Paused),
            (backlog.sees_replicas && backlog.replicas.is_empty(), State::NoPublisher),
            (backlog.oldest_pending_age_ms >= BEHIND_MS, State::Behind),
            (backlog.stream.as_ref().is_some_and(|stream| !stream.is_active), State::NoPublisher),
            (backlog.stream.as_ref().is_some_and(connector::Status::is_late), State::Behind),
            (backlog.has_overdue_timer, State::OverdueTimers),
            (backlog.retained.wal.is_some(), State::RetainedWal),
            (self.failed_rows() > 0, State::FailedRows),
            (backlog.has_overdue_partition, State::OverduePartitions),
            (backlog.retained.notifications.is_some(), State::FullNotifyQueue),
            (!backlog.sees_replicas, State::PublisherUnknown),
            (stalled_for.as_millis() >= BEHIND_MS.into(), State::Behind),
            (backlog.pending >= CATCHING_UP_ROWS, State::CatchingUp),
        ];
        conditions
            .into_iter()
            .find_map(|(applies, state)| applies.then_some(state))
            .unwrap_or(State::UpToDate)
    }

    /// Whether the outbox looks healthy only because its stall, which began by `time`, is still short.
    pub(super) fn is_undecided_since(&self, time: Instant) -> bool {
        let stalled = self.backlog.as_ref().ok().and_then(|backlog| backlog.stalled);
        self.state().is_healthy() && stalled.is_some_and(|(first, _)| first <= time)
    }

    /// The number of parked and retrying rows.
    pub fn failed_rows(&self) -> usize {
        self.backlog.as_ref().map_or(0, |backlog| (backlog.parked + backlog.retrying) as usize)
    }
}

impl Backlog {
    /// The publish rate of all replicas whose rates are known.
    fn rows_per_second(&self) -> Option<f64> {
        self.replicas.iter().filter_map(|replica| replica.rows_per_second).reduce(|sum, rate| sum + rate)
    }
}

/// Samples outboxes repeatedly. Rates and stalls are derived from the previous sample.
#[derive(Default)]
pub struct OutboxReader {
    pool: Pool,
    previous: Vec<Outbox>,
}

impl OutboxReader {
    /// Takes one sample of each of `databases` that has an outbox.
    pub async fn read(&mut self, databases: &[Database]) -> Vec<Outbox> {
        let mut previous: HashMap<_, _> =
            self.previous.drain(..).map(|old| (old.name.clone(), old)).collect();
        for database in databases {
            let (before, mut history) = previous
                .remove(&database.name)
                .map(|old| (old.backlog.ok(), old.history))
                .unwrap_or_default();
            let read = read_backlog(&mut self.pool, database, before, drift_interval(databases.len()));
            let Some(backlog) = timed::within(timed::TIMEOUT, read).await.transpose() else { continue };
            let is_outdated = matches!(backlog, Err(Error::Outbox(outbox::Error::Outdated)));
            let backlog = backlog.map_err(|error| ReadError::of("Postgres", &error));

            let known = backlog.as_ref().ok();
            history.pending.record(known.map(|backlog| backlog.pending as f64));
            history.oldest_seconds.record(known.map(|backlog| backlog.oldest_pending_age_ms as f64 / 1000.0));
            history.rows_per_second.record(known.and_then(Backlog::rows_per_second));
            self.previous.push(Outbox {
                name: database.name.clone(),
                database: database.clone(),
                backlog,
                is_outdated,
                history,
            });
        }
        self.previous.clone()
    }
}

/// Returns `None` if the database has only an inbox. `before` is the previous sample, from which the rates are derived.
async fn read_backlog(
    pool: &mut Pool,
    database: &Database,
    before: Option<Backlog>,
    drift_interval: Duration,
) -> Result<Option<Backlog>> {
    let mut client = pool.take(database).await?;
    if outbox::install::is_inbox_only(&client).await? {
        pool.give_back(database, client);
        return Ok(None);
    }

    let recent_drift =
        before.as_ref().map(|before| before.drift).filter(|last| Instant::now() < last.next_at);
    if recent_drift.is_none() {
        outbox::install::require_current(&client).await?;
    }
    client.batch_execute(FAIL_IF_LOCKED).await?;
    let gauges = outbox::admin::gauges(&mut client).await?;
    let (reports, bridges) = (observe_replicas(&client).await?, bridge::bridges(&client).await?);
    let stream = connector::status(&client).await?;
    let retained = retained(&client).await?;
    let rows = client.query_typed_one(RETRIES_AND_TOPICS, &[]).await?;
    let has_overdue_timer = rows.try_get("sees_timers")?
        && timers::list(&client, "", 1).await?.iter().any(|timer| timer.is_overdue);
    let has_overdue_partition =
        recent_overdue(&client).await?.iter().any(|finding| finding.level == Level::Problem);
    let kafka = StoredKafka::read(&client).await?;
    let kafka_problem = if kafka.is_some() { recent_kafka_problem(&client).await? } else { None };
    let is_paused_by_repartition =
        gauges.paused && kafka.is_some() && unfinished_repartition(&client).await?.is_some();
    let drift = match recent_drift {
        Some(last) => last,
        None => DriftCheck {
            has_problem: drift(&client)
                .await?
                .iter()
                .any(|drift| !drift.is_harmless && drift.part != Part::Bridge),
            next_at: Instant::now() + drift_interval,
        },
    };
    pool.give_back(database, client);

    let with_rate = |report: &outbox::replicas::Replica| {
        let earlier =
            before.iter().flat_map(|before| &before.replicas).find(|one| one.report.id == report.id);
        let new_rate = earlier.and_then(|one| report.rate_since(&one.report));
        // A replica that has not reported again keeps its rate for one more sample. An idle one keeps its rate of 0.
        let kept_rate =
            earlier.and_then(|one| one.rows_per_second.filter(|rate| one.has_reported || *rate == 0.0));
        Replica {
            name: report.name.clone(),
            share: report.share,
            rows_per_second: new_rate.or(kept_rate),
            has_reported: new_rate.is_some(),
            report: report.clone(),
        }
    };
    let mut replicas: Vec<_> = reports.iter().flatten().map(with_rate).collect();
    replicas.sort_by(|a, b| a.name.cmp(&b.name));
    let is_stalled =
        gauges.pending > 0 && replicas.iter().all(|one| one.rows_per_second.is_none_or(|rate| rate < 0.01));
    let now = Instant::now();
    let stalled_since = before.and_then(|before| before.stalled).map_or(now, |(first, _)| first);
    Ok(Some(Backlog {
        stalled: is_stalled.then_some((stalled_since, now)),
        pending: gauges.pending,
        oldest_pending_age_ms: (gauges.oldest_pending_age_s * 1000.0) as u64,
        parked: gauges.parked,
        retrying: rows.try_get("retrying")?,
        topics: rows.try_get("topics")?,
        has_overdue_timer,
        has_overdue_partition,
        paused: gauges.paused,
        replicas,
        sees_replicas: reports.is_some(),
        bridges,
        stream,
        kafka,
        foreign_cluster: kafka_problem.filter(|text| SendFailure::parse(text) == SendFailure::ForeignCluster),
        is_paused_by_repartition,
        drift,
        retained,
    }))
}
