//! Records the outbox and CDC gauges. Also finds pending rows below the watermark, which no claim would fetch, and
//! requeues them so that they are published.

use std::time::{Duration, Instant};

use opentelemetry::{KeyValue, metrics::Gauge};
use outbox::SessionOptions;
use runtime::Health;
use telemetry::{catalogue, metrics};
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;

/// The minimum wait between two checks of the outbox's status, which update the gauges. Each check opens its own
/// connection.
const MIN_STATUS_WAIT: Duration = Duration::from_secs(5);
/// The interval between searches for pending rows below the watermark. Postgres stores the time of the last search, so
/// only one replica searches per interval.
const SCAN_INTERVAL: Duration = Duration::from_secs(60);
/// The wait after a check of the outbox's status, which updates the gauges, is at least this multiple of the check's
/// duration. This limits the load on Postgres, because the check keeps getting slower while another session holds an
/// old snapshot and prevents vacuuming.
const STATUS_WAIT_FACTOR: u32 = 20;

/// Updates the gauges and requeues rows below the watermark, until `shutdown`.
///
/// Reports the relay as not ready while a Kafka ACL denies writes to a topic, or while a row that the migrations
/// inserted, such as a shard's row in `outbox_shard`, is missing. If Postgres is unreachable, the gauges keep their
/// last values, and the workers report the failure.
pub(crate) async fn run(
    source: String,
    session: SessionOptions,
    health: Health,
    shutdown: CancellationToken,
) {
    tokio::select! {
        () = record_status(&source, &session, &health) => {}
        () = scan_for_late_rows(&source, &session) => {}
        () = shutdown.cancelled() => {}
    }
}

async fn record_status(source: &str, session: &SessionOptions, health: &Health) {
    let label = [KeyValue::new("source", source.to_owned())];
    let pending = metrics::gauge(&catalogue::OUTBOX_PENDING);
    let oldest = metrics::gauge(&catalogue::OUTBOX_OLDEST);
    let parked = metrics::gauge(&catalogue::OUTBOX_PARKED);
    let notify_queue = metrics::gauge(&catalogue::NOTIFY_QUEUE);
    let slot = metrics::gauge(&catalogue::OUTBOX_SLOT);
    loop {
        let started = Instant::now();
        let found = async {
            let mut client = outbox::connect(session).await?;
            let part = format!("schema of {source}");
            match outbox::check_fixed_rows(&client).await {
                Ok(()) => health.ready(part),
                Err(error) => health.not_ready(part, telemetry::chain(&error)),
            }
            let part = format!("topics of {source}");
            match outbox::denied_topics(&client).await?.as_slice() {
                [] => health.ready(part),
                denied => health.not_ready(part, format!("not authorized to write to {}", denied.join(", "))),
            }
            Ok::<_, outbox::Error>((
                outbox::gauges(&mut client).await?,
                outbox::notify_queue_usage(&client).await?,
            ))
        };
        match found.await {
            Ok((found, queue_usage)) => {
                notify_queue.record(queue_usage, &label);
                pending.record(found.pending as f64, &label);
                oldest.record(found.oldest_pending_age_s, &label);
                parked.record(found.parked as f64, &label);
                slot.record(found.slot_lag_bytes, &label);
            }
            Err(error) => {
                tracing::debug!(source, error = telemetry::chain(&error), "failed to query outbox status");
            }
        }
        tokio::time::sleep(MIN_STATUS_WAIT.max(started.elapsed() * STATUS_WAIT_FACTOR)).await;
    }
}

async fn scan_for_late_rows(source: &str, session: &SessionOptions) {
    loop {
        let found =
            async { outbox::requeue_late_rows(&mut outbox::connect(session).await?, SCAN_INTERVAL).await };
        match found.await {
            Ok(0) => {}
            Ok(late) => {
                tracing::warn!(
                    source,
                    late,
                    "requeued pending rows found below the watermark: see docs/outbox/writers.md"
                );
            }
            Err(error) => {
                tracing::warn!(
                    source,
                    error = telemetry::chain(&error),
                    "failed to search for pending rows below the watermark"
                );
            }
        }
        tokio::time::sleep(SCAN_INTERVAL / 4).await;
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
