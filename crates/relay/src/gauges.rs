//! Records the outbox and CDC gauges.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use messaging::send_failure::{SendFailure, refusal};
use opentelemetry::{KeyValue, metrics::Gauge};
use outbox::admin::{store_kafka_problem, waiting_topics};
use telemetry::{catalogue, metrics};
use time::OffsetDateTime;
use tokio::sync::watch;
use tokio_postgres::error::SqlState;

use crate::Setup;

/// The minimum wait between two checks of the outbox's status, which update the gauges.
const MIN_STATUS_WAIT: Duration = Duration::from_secs(5);
/// After each check of the outbox's status, the relay waits at least this many times as long as the check took. This
/// limits the load on Postgres when the check is slow. The check keeps getting slower while another session's old
/// snapshot prevents vacuuming. Only the faster of the last two checks counts, because one may have waited for a lock.
const STATUS_WAIT_FACTOR: u32 = 20;
/// The gauges are stale once their update is this late.
const STALE_AFTER: Duration = Duration::from_secs(30);

const STATUS_GAUGES: [&catalogue::Metric; 5] = [
    &catalogue::OUTBOX_PENDING,
    &catalogue::OUTBOX_OLDEST,
    &catalogue::OUTBOX_PARKED,
    &catalogue::OUTBOX_SLOT,
    &catalogue::NOTIFY_QUEUE,
];

/// Updates the gauges periodically.
///
/// Reports the relay as not ready while a topic is stopped, or the broker refuses writes to it. The relay is also not
/// ready if a row that the migrations inserted is missing, such as a shard's row in `outbox_shard`. If Postgres is
/// unreachable or the outbox is locked, the gauges keep their last values. The relay is not ready once they are stale,
/// because no alert on them could fire.
pub(crate) async fn record_status(setup: &Setup) -> Infallible {
    let (next_update, due) = watch::channel(Instant::now());
    tokio::select! {
        never = update_gauges(setup, &next_update) => never,
        never = report_stale_gauges(setup, due) => never,
    }
}

async fn report_stale_gauges(setup: &Setup, mut due: watch::Receiver<Instant>) -> Infallible {
    let [.., part] = health_parts(setup);
    loop {
        let stale_at = *due.borrow_and_update() + stale_after();
        if tokio::time::timeout_at(stale_at.into(), due.changed()).await.is_err() {
            setup.health.not_ready(&part, "stale, because the outbox's status cannot be read");
            let _never_closed = due.changed().await;
            setup.health.forget(&part);
        }
    }
}

fn stale_after() -> Duration {
    fail::fail_point!("gauges-stale-soon", |_| STALE_AFTER / 10);
    STALE_AFTER
}

/// After each successful update, sends the time of the next one to `next_update`.
async fn update_gauges(setup: &Setup, next_update: &watch::Sender<Instant>) -> Infallible {
    let Setup { source, health, .. } = setup;
    let [schema_part, topics_part, _] = health_parts(setup);
    let mut kafka_problem = setup.kafka_problem.subscribe();
    let mut previous_duration = Duration::ZERO;
    loop {
        let mut borrowed_at = None;
        let found = setup.with_client(async |client| {
            borrowed_at = Some(Instant::now());
            match outbox::install::check_fixed_rows(client).await {
                Ok(()) => health.ready(&schema_part),
                Err(outbox::Error::Session(error)) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
                    return Err(error.into());
                }
                Err(error) => health.not_ready(&schema_part, telemetry::chain(&error)),
            }
            let is_refusal = |reason: &str| SendFailure::parse(reason).is_refusal();
            let waiting = waiting_topics(client, is_refusal).await?;
            let refusals: Vec<_> =
                waiting.iter().filter_map(|one| refusal(&one.topic, &one.reason)).collect();
            match refusals.is_empty() {
                true => health.ready(&topics_part),
                false => health.not_ready(&topics_part, refusals.join("; ")),
            }
            if kafka_problem.has_changed().unwrap_or(false) {
                let problem = kafka_problem.borrow_and_update().clone();
                store_kafka_problem(client, &problem).await?;
            }
            let (found, queue_usage) =
                (outbox::admin::gauges(client).await?, outbox::wake::notify_queue_usage(client).await?);
            let stream_lag = check_stream(setup, client).await?;
            let oldest = found.oldest_pending_age_s.max(stream_lag);
            Ok([found.pending as f64, oldest, found.parked as f64, found.slot_lag_bytes, queue_usage])
        });
        let found = found.await;
        let is_updated = found.is_ok();
        let duration = match found {
            Ok(values) => {
                record(setup, values);
                borrowed_at.map_or(Duration::ZERO, |at| at.elapsed())
            }
            Err(error) => {
                let error = telemetry::chain(&error);
                tracing::debug!(source = source.name, error, "failed to query outbox status");
                Duration::ZERO
            }
        };

        let wait =
            setup.round_wait(MIN_STATUS_WAIT.max(duration.min(previous_duration) * STATUS_WAIT_FACTOR));
        previous_duration = duration;
        if is_updated {
            next_update.send_replace(Instant::now() + wait);
        }
        tokio::time::sleep(wait).await;
    }
}

/// In connector mode, reports every replica as not ready while the stream is stopped or late. Returns the stream's lag
/// in seconds, or 0 in the other modes.
async fn check_stream(setup: &Setup, client: &tokio_postgres::Client) -> Result<f64, outbox::Error> {
    if setup.connector.is_none() {
        return Ok(0.0);
    }
    let Some(status) = Box::pin(outbox::connector::status(client)).await? else { return Ok(0.0) };
    let part = format!("slot of {}", setup.source.name);
    match &status.problem {
        Some(problem) if status.is_stopped => setup.health.not_ready(part, problem),
        _ if status.is_late() => setup.health.not_ready(part, "the stream is over a minute behind"),
        _ => setup.health.ready(part),
    }
    let gauges = StreamGauges::new(&setup.source.name);
    gauges.lag_bytes.record(status.lag_bytes as f64, &gauges.label);
    gauges.lag_seconds.record(status.lag_seconds, &gauges.label);
    Ok(status.lag_seconds)
}

/// Called when an outbox no longer exists. Clears the readiness checks and gauges that [`record_status`] set for it. A
/// metric series cannot be removed, so the gauges are set to 0, which resolves their alerts.
pub(crate) fn clear(setup: &Setup) {
    health_parts(setup).iter().for_each(|part| setup.health.forget(part));
    setup.health.forget(&crate::routing::cluster::health_part(setup));
    record(setup, Default::default());
    crate::drift::record(setup, &crate::drift::Found::default());
    crate::timers::clear(setup);
}

fn health_parts(setup: &Setup) -> [String; 3] {
    ["schema", "topics", "gauges"].map(|part| format!("{part} of {}", setup.source.name))
}

/// Records `values`, which are in the order of [`STATUS_GAUGES`].
fn record(setup: &Setup, values: [f64; STATUS_GAUGES.len()]) {
    let label = [KeyValue::new("source", setup.source.name.clone())];
    for (metric, value) in STATUS_GAUGES.into_iter().zip(values) {
        metrics::gauge(metric).record(value, &label);
    }
}

/// The gauges for the replication stream: whether this replica reads it, and its lag.
pub(crate) struct StreamGauges {
    label: [KeyValue; 1],
    active: Gauge<f64>,
    lag_bytes: Gauge<f64>,
    lag_seconds: Gauge<f64>,
}

impl StreamGauges {
    pub(crate) fn new(source: &str) -> Self {
        Self {
            label: [KeyValue::new("source", source.to_owned())],
            active: metrics::gauge(&catalogue::RELAY_STREAM),
            lag_bytes: metrics::gauge(&catalogue::RELAY_STREAM_BYTES),
            lag_seconds: metrics::gauge(&catalogue::RELAY_STREAM_SECONDS),
        }
    }

    pub(crate) fn record_leading(&self, is_leader: bool) {
        self.active.record(is_leader.into(), &self.label);
    }

    /// Records that this replica is not reading the WAL.
    pub(crate) fn record_inactive(&self) {
        self.active.record(0.0, &self.label);
        self.lag_bytes.record(0.0, &self.label);
        self.lag_seconds.record(0.0, &self.label);
    }

    /// Records that this replica is reading the WAL, and how far it lags behind the end of the WAL. `committed_at` is
    /// the commit time of the newest transaction received.
    pub(crate) fn record_active(
        &self,
        wal_end: u64,
        marked_lsn: u64,
        received_lsn: u64,
        committed_at: Option<OffsetDateTime>,
    ) {
        let age = committed_at.map_or(0.0, |at| (OffsetDateTime::now_utc() - at).as_seconds_f64().max(0.0));
        self.active.record(1.0, &self.label);
        self.lag_bytes.record(wal_end.saturating_sub(marked_lsn) as f64, &self.label);
        self.lag_seconds.record(if wal_end > received_lsn { age } else { 0.0 }, &self.label);
    }
}
