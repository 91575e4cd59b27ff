//! What waits in an outbox, asked now and then; and rows that no claim would find.

use std::time::{Duration, Instant};

use opentelemetry::{KeyValue, metrics::Gauge};
use outbox::SessionOptions;
use runtime::Health;
use telemetry::{catalogue, metrics};
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;

/// At least so long between two looks, each on a connection of its own.
const EVERY: Duration = Duration::from_secs(5);
/// So long between two searches for rows that no claim would find, whichever publisher searches.
const SEARCH_EVERY: Duration = Duration::from_secs(60);
/// A look takes at most this part of the time: one in twenty. Under a snapshot that somebody holds it takes longer and
/// longer.
const SHARE: u32 = 20;

/// Asks until `shutdown`. A database that is away leaves the last figures as they are; whether the relay is ready is
/// told elsewhere.
pub(crate) async fn watch(
    source: String,
    session: SessionOptions,
    health: Health,
    shutdown: CancellationToken,
) {
    tokio::select! {
        () = look(&source, &session, &health) => {}
        () = search(&source, &session) => {}
        () = shutdown.cancelled() => {}
    }
}

async fn look(source: &str, session: &SessionOptions, health: &Health) {
    let label = [KeyValue::new("source", source.to_owned())];
    let pending = metrics::gauge(&catalogue::OUTBOX_PENDING);
    let oldest = metrics::gauge(&catalogue::OUTBOX_OLDEST);
    let parked = metrics::gauge(&catalogue::OUTBOX_PARKED);
    let notify_queue = metrics::gauge(&catalogue::NOTIFY_QUEUE);
    let slot = metrics::gauge(&catalogue::OUTBOX_SLOT);
    loop {
        let began = Instant::now();
        let found = async {
            let mut client = outbox::connect(session).await?;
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
        tokio::time::sleep(EVERY.max(began.elapsed() * SHARE)).await;
    }
}

async fn search(source: &str, session: &SessionOptions) {
    loop {
        let found = async { outbox::recall_late(&mut outbox::connect(session).await?, SEARCH_EVERY).await };
        match found.await {
            Ok(0) => {}
            Ok(late) => {
                tracing::warn!(
                    source,
                    late,
                    "requeued pending rows found below the watermark: see docs/writers.md"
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
        tokio::time::sleep(SEARCH_EVERY / 4).await;
    }
}

/// What the CDC driver says of its stream.
pub(crate) struct StreamGauges {
    label: [KeyValue; 1],
    active: Gauge<f64>,
    bytes: Gauge<f64>,
    seconds: Gauge<f64>,
}

impl StreamGauges {
    pub(crate) fn new(source: &str) -> Self {
        Self {
            label: [KeyValue::new("source", source.to_owned())],
            active: metrics::gauge(&catalogue::RELAY_STREAM),
            bytes: metrics::gauge(&catalogue::RELAY_STREAM_BYTES),
            seconds: metrics::gauge(&catalogue::RELAY_STREAM_SECONDS),
        }
    }

    /// Somebody else reads the log, or nobody does.
    pub(crate) fn stands_by(&self) {
        self.active.record(0.0, &self.label);
        self.bytes.record(0.0, &self.label);
        self.seconds.record(0.0, &self.label);
    }

    /// The log ends at `end`; it is marked up to `marked`, and read up to `reached`, whose newest transaction was
    /// committed at `committed`.
    pub(crate) fn reads(&self, end: u64, marked: u64, reached: u64, committed: Option<OffsetDateTime>) {
        let age = committed.map_or(0.0, |at| (OffsetDateTime::now_utc() - at).as_seconds_f64().max(0.0));
        self.active.record(1.0, &self.label);
        self.bytes.record(end.saturating_sub(marked) as f64, &self.label);
        self.seconds.record(if end > reached { age } else { 0.0 }, &self.label);
    }
}
