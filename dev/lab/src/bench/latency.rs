//! Measures the time from an event's commit until it is readable in Kafka.
//!
//! The load is an open loop: each transaction starts at its scheduled time, however long earlier ones took. One process
//! writes and reads, so both timestamps come from the same clock.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use events::header;
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressStyle};
use messaging::{Received, reader::follow};
use outbox::{NewEvent, Wake};
use sea_orm::{
    ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr,
    Statement, TransactionTrait,
};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use super::{
    args::Args,
    environment::{Environment, Part, TIMEOUT},
    meter::{Measurement, Meter, wait_for_quiet},
    seed::{EVENT_TYPE, payload, traceparent},
};
use crate::{resources::peak_resident_mb, service_process::ServiceProcess};

/// The number of transactions that the writer starts per second. Each appends one event.
pub(crate) const RATE: u64 = 1000;

/// The number of connections that write events. Each connection writes to its own set of aggregates.
const CONNECTIONS: u64 = 16;
const AGGREGATES: u64 = 625 * CONNECTIONS;

/// The length of the warm-up at the start of the load. Transactions scheduled during the warm-up are left out of the
/// latencies. If `--latency` is shorter, the warm-up lasts only as long as `--latency`.
const WARMUP: Duration = Duration::from_secs(3);

/// How long to wait at most, after the load has ended, for the last events to be read from Kafka.
const GRACE: Duration = Duration::from_secs(20);

/// Quantiles of a duration, in milliseconds.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Quantiles {
    pub(crate) p50_ms: f64,
    pub(crate) p95_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

impl Quantiles {
    pub(crate) fn of(us: &Histogram<u64>) -> Self {
        let at = |quantile| us.value_at_quantile(quantile) as f64 / 1000.0;
        Self { p50_ms: at(0.5), p95_ms: at(0.95), p99_ms: at(0.99), max_ms: us.max() as f64 / 1000.0 }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Latency {
    /// Whether the writer woke the publisher with `NOTIFY` after its commits.
    pub(crate) notify: bool,
    pub(crate) per_second: u64,
    pub(crate) commit_to_readable: Quantiles,
    /// The time from a transaction's scheduled start until its event is readable in Kafka. It includes the
    /// transaction's duration and any delay in starting it.
    pub(crate) scheduled_to_readable: Quantiles,
    /// How long after their scheduled time the transactions started. High values mean that the machine was too busy,
    /// which also inflates the high percentiles of the other latencies.
    pub(crate) writer_late: Quantiles,
    /// The duration and resource use of the whole load, including the warm-up.
    pub(crate) span: Measurement,
    pub(crate) resident_mb: f64,
    /// The points of the latency plot. Each is a quantile and its commit-to-readable latency in milliseconds.
    pub(crate) curve: Vec<(f64, f64)>,
}

/// The timestamps of one of the writer's transactions.
struct Written {
    id: i64,
    due: Instant,
    began: Instant,
    committed: Instant,
}

type Seen = Arc<Mutex<BTreeMap<i64, Instant>>>;

/// Writes [`RATE`] events per second, and measures how long each takes to become readable in Kafka. The writer wakes
/// the relay with `NOTIFY` only if `part` is [`Part::Notified`].
pub(crate) async fn under_load(
    env: &Environment,
    args: &Args,
    part: Part,
    topic: &str,
    relay: &mut ServiceProcess,
) -> anyhow::Result<Latency> {
    let (client, seen, stop) = (env.connect(part).await?, Seen::default(), CancellationToken::new());
    let reader = follow(&env.kafka()?, topic, TIMEOUT, record_first_reads(&seen), stop.clone()).await?;
    wait_for_quiet(env, args.quiet_wait).await?;

    let warmup = WARMUP.min(args.latency);
    let events = (RATE as f64 * (warmup + args.latency).as_secs_f64()) as u64;
    let db = connect(&env.url(part)?).await?;
    let meter = Meter::start(env, Some(relay.pid()?), &client).await?;
    let began = Instant::now();
    let written = write(&db, topic, events, part).await?;
    let span = meter.stop(events, began.elapsed().as_secs_f64(), &client).await?;
    db.close().await?;
    let deadline = Instant::now() + GRACE;
    while locked(&seen).len() < written.len() && Instant::now() < deadline {
        relay.ensure_running()?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    stop.cancel();
    reader.await??;

    let times = histograms(&written, &locked(&seen), warmup)?;
    Ok(Latency {
        notify: part == Part::Notified,
        per_second: RATE,
        commit_to_readable: Quantiles::of(&times.readable),
        scheduled_to_readable: Quantiles::of(&times.scheduled),
        writer_late: Quantiles::of(&times.late),
        span,
        resident_mb: peak_resident_mb(relay.pid()?)?,
        curve: curve(&times.readable),
    })
}

fn locked(seen: &Seen) -> std::sync::MutexGuard<'_, BTreeMap<i64, Instant>> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a callback that records when each event is first read.
fn record_first_reads(seen: &Seen) -> impl FnMut(Received) + Send + 'static {
    let seen = Arc::clone(seen);
    move |record| {
        let now = Instant::now();
        if let Some(id) = record.header(header::OUTBOX_ID).and_then(|id| id.parse().ok()) {
            locked(&seen).entry(id).or_insert(now);
        }
    }
}

/// Creates the writer's pool and opens all its connections at once, so that the first transactions do not have to wait
/// for a connection to open.
async fn connect(url: &str) -> anyhow::Result<DatabaseConnection> {
    let mut options = ConnectOptions::new(database::urls::sqlx_url(url)?);
    options.max_connections(u32::try_from(CONNECTIONS)? + 1).sqlx_logging(false);
    // Do not ping a connection before each use, because that would add a round trip to each transaction.
    options.test_before_acquire(false);
    let db = Database::connect(options).await?;
    let open = try_join_all((0..=CONNECTIONS).map(|_| db.begin())).await?;
    for tx in open {
        tx.commit().await?;
    }
    Ok(db)
}

async fn write(
    db: &DatabaseConnection,
    topic: &str,
    events: u64,
    part: Part,
) -> anyhow::Result<Vec<Written>> {
    let (wake, done) = (Wake::default(), CancellationToken::new());
    let notifier = (part == Part::Notified)
        .then(|| tokio::spawn(outbox::wake::notify(db.clone(), wake.clone(), done.clone())));
    let bar = ProgressBar::new(events);
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos}/{len} transactions, {eta} left")?);
    let start = Instant::now() + Duration::from_millis(200);
    let writers = (0..CONNECTIONS).map(|writer| {
        let numbers = (writer..events).step_by(CONNECTIONS as usize);
        let writes =
            write_events(db.clone(), part, topic.to_owned(), start, numbers, wake.clone(), bar.clone());
        tokio::spawn(writes)
    });
    let mut written = Vec::new();
    for writes in try_join_all(writers).await? {
        written.extend(writes?);
    }
    bar.finish_and_clear();
    done.cancel();
    if let Some(notifier) = notifier {
        let Ok(()) = notifier.await?;
    }
    Ok(written)
}

async fn write_events(
    db: DatabaseConnection,
    part: Part,
    topic: String,
    start: Instant,
    numbers: impl Iterator<Item = u64>,
    wake: Wake,
    bar: ProgressBar,
) -> anyhow::Result<Vec<Written>> {
    let headers = BTreeMap::from([(header::TRACEPARENT.to_owned(), traceparent(true))]);
    let mut written = Vec::new();
    for number in numbers {
        let due = start + Duration::from_micros(number * 1_000_000 / RATE);
        let aggregate_id = format!("bench-{}", number % AGGREGATES);
        let event = NewEvent {
            payload: serde_json::from_str(&payload(number, &aggregate_id))?,
            aggregate_id,
            topic: topic.clone(),
            event_type: EVENT_TYPE.to_owned(),
            headers: headers.clone(),
        };
        tokio::time::sleep_until(due.into()).await;
        let began = Instant::now();
        let tx = db.begin().await?;
        let ids = match part.is_comparison() {
            true => insert_plain(&tx, event).await?,
            false => outbox::append_already_locked(&tx, vec![event]).await?.iter().map(|id| id.0).collect(),
        };
        tx.commit().await?;
        let committed = Instant::now();
        wake.wake();
        written.extend(ids.into_iter().map(|id| Written { id, due, began, committed }));
        bar.inc(1);
    }
    Ok(written)
}

/// Inserts only the event's aggregate id, topic and payload, and returns the new row's id.
async fn insert_plain(tx: &DatabaseTransaction, event: NewEvent) -> Result<Vec<i64>, DbErr> {
    let sql =
        "insert into outbox (aggregate_id, topic, payload) values ($1, $2, $3::text::jsonb) returning id";
    let values = [event.aggregate_id.into(), event.topic.into(), event.payload.to_string().into()];
    let rows = tx.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;
    rows.iter().map(|row| row.try_get("", "id")).collect()
}

/// Latencies in microseconds of the transactions that were scheduled after the warm-up.
struct Histograms {
    readable: Histogram<u64>,
    scheduled: Histogram<u64>,
    late: Histogram<u64>,
}

fn histograms(
    written: &[Written],
    seen: &BTreeMap<i64, Instant>,
    warmup: Duration,
) -> anyhow::Result<Histograms> {
    let new = || Histogram::new(3);
    let mut times = Histograms { readable: new()?, scheduled: new()?, late: new()? };
    let us = |from: Instant, to: Instant| u64::try_from(to.saturating_duration_since(from).as_micros());
    let first = written.iter().map(|tx| tx.due).min();
    for tx in written.iter().filter(|tx| first.is_some_and(|first| tx.due >= first + warmup)) {
        times.late.record(us(tx.due, tx.began)?)?;
        // Skip an event that never arrived. It makes the correctness check fail, so these results are discarded anyway.
        let Some(at) = seen.get(&tx.id) else { continue };
        times.readable.record(us(tx.committed, *at)?)?;
        times.scheduled.record(us(tx.due, *at)?)?;
    }
    Ok(times)
}

/// Returns the points of the latency plot: quantiles up to p99.97, each with its latency in milliseconds. The quantiles
/// are spaced logarithmically, with ten steps from p90 to p99, ten more to p99.9, and so on.
fn curve(us: &Histogram<u64>) -> Vec<(f64, f64)> {
    let quantiles = (0..=35).map(|step| 1.0 - 10_f64.powf(-f64::from(step) / 10.0));
    quantiles.map(|quantile| (quantile, us.value_at_quantile(quantile) as f64 / 1000.0)).collect()
}
