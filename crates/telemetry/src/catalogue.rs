//! Every metric that a service of Brew has, by the name under which Prometheus sees it. A test
//! scrapes every one of them.

/// What a metric is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only grows.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts by size.
    Histogram,
}

/// One metric.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// As Prometheus sees it.
    pub name: &'static str,
    /// What it is.
    pub kind: Kind,
    /// What it says, in a sentence.
    pub help: &'static str,
    /// Its labels. None of them grows with the number of orders.
    pub labels: &'static [&'static str],
}

const fn counter(name: &'static str, help: &'static str, labels: &'static [&'static str]) -> Metric {
    Metric { name, kind: Kind::Counter, help, labels }
}

const fn gauge(name: &'static str, help: &'static str, labels: &'static [&'static str]) -> Metric {
    Metric { name, kind: Kind::Gauge, help, labels }
}

const fn histogram(name: &'static str, help: &'static str, labels: &'static [&'static str]) -> Metric {
    Metric { name, kind: Kind::Histogram, help, labels }
}

/// Rows that wait.
pub const OUTBOX_PENDING: Metric = gauge(
    "brew_outbox_pending_rows",
    "Rows waiting to be published. Counts above 10,000 are estimated from row ids.",
    &["source"],
);
/// How long the oldest has waited.
pub const OUTBOX_OLDEST: Metric = gauge(
    "brew_outbox_oldest_pending_age_seconds",
    "Age of the oldest row waiting to be published, or 0 if there is none.",
    &["source"],
);
/// Rows for a person.
pub const OUTBOX_PARKED: Metric =
    gauge("brew_outbox_parked_rows", "Rows that cannot be sent until an operator intervenes.", &["source"]);
/// Log that is kept.
pub const OUTBOX_SLOT: Metric = gauge(
    "brew_outbox_slot_lag_bytes",
    "Most WAL retained by any replication slot of the outbox database, or 0 without a slot.",
    &["source"],
);
/// Whether this replica reads the log.
pub const RELAY_STREAM: Metric = gauge(
    "brew_relay_stream_active",
    "In CDC mode, 1 on the replica that reads the WAL and 0 on standby replicas.",
    &["source"],
);
/// The stream's lag in bytes.
pub const RELAY_STREAM_BYTES: Metric = gauge(
    "brew_relay_stream_lag_bytes",
    "WAL written since the last position that was published and marked. Reported by the active CDC replica.",
    &["source"],
);
/// The stream's lag in seconds.
pub const RELAY_STREAM_SECONDS: Metric = gauge(
    "brew_relay_stream_lag_seconds",
    "Age of the last published transaction, or 0 if no newer WAL is waiting. Reported by the active CDC replica.",
    &["source"],
);
/// Published.
pub const RELAY_PUBLISHED: Metric =
    counter("brew_relay_published_total", "Rows that Kafka has acknowledged.", &["source"]);
/// Turns.
pub const RELAY_TURNS: Metric = counter(
    "brew_relay_turns_total",
    "Relay iterations that locked shards, by outcome.",
    &["source", "outcome"],
);
/// Failed sends.
pub const RELAY_FAILURES: Metric =
    counter("brew_relay_failures_total", "Failed relay iterations, by reason.", &["source", "reason"]);
/// Parked.
pub const RELAY_PARKED: Metric = counter(
    "brew_relay_parked_total",
    "Rows that the relay parked because they could not be sent.",
    &["source"],
);
/// Rows a batch.
pub const RELAY_BATCH: Metric = histogram("brew_relay_batch_rows", "Rows per relay batch.", &["source"]);
/// From the row's transaction to the ack.
pub const RELAY_WAIT: Metric = histogram(
    "brew_relay_commit_to_ack_seconds",
    "Time from the start of a row's transaction to Kafka's acknowledgement. Samples up to 100 rows per batch.",
    &["source"],
);
/// How long shards were locked.
pub const RELAY_CLAIM: Metric =
    histogram("brew_relay_claim_seconds", "Time for which a batch held its shard locks.", &["source"]);
/// Events by what became of them.
pub const CONSUMER_EVENTS: Metric = counter(
    "brew_consumer_events_total",
    "Consumed events by outcome: inserted (applied), skipped (duplicate) or held (behind a dead letter).",
    &["group", "outcome"],
);
/// Behind.
pub const CONSUMER_LAG: Metric = gauge(
    "brew_consumer_lag_records",
    "Records not yet processed in the partitions assigned to this process.",
    &["group", "topic"],
);
/// Dead letters.
pub const CONSUMER_DEAD: Metric =
    counter("brew_consumer_dead_letters_total", "Records sent to a dead-letter topic.", &["group"]);
/// Repeats.
pub const CONSUMER_RETRIES: Metric = counter(
    "brew_consumer_retries_total",
    "Retries of failed consumer batches, by reason.",
    &["group", "reason"],
);
/// Seconds a batch.
pub const CONSUMER_BATCH: Metric = histogram(
    "brew_consumer_batch_seconds",
    "Duration of one attempt to apply a batch in a database transaction.",
    &["group"],
);
/// Moves of orders.
pub const ORDER_MOVES: Metric =
    counter("brew_order_moves_total", "Order status changes, by new status.", &["status"]);
/// How long an order took.
pub const ORDER_FINAL: Metric = histogram(
    "brew_order_final_seconds",
    "Time from accepting an order to completing or cancelling it.",
    &["status"],
);
/// How old the oldest is that goes on.
pub const ORDER_OPEN: Metric = gauge(
    "brew_order_oldest_open_age_seconds",
    "Age of the oldest order that is neither completed nor cancelled, or 0 if there is none.",
    &[],
);
/// Failed span exports.
pub const EXPORT_FAILURES: Metric =
    counter("brew_span_export_failures_total", "Batches of spans that did not reach the collector.", &[]);
/// Calls of the payment provider.
pub const GATEWAY_CALLS: Metric = histogram(
    "brew_gateway_call_seconds",
    "Duration of payment provider calls by outcome: settled, unclear (retried) or senseless (needs an operator).",
    &["operation", "outcome"],
);
/// The one that waits the longest.
pub const GATEWAY_OLDEST: Metric = gauge(
    "brew_gateway_oldest_call_age_seconds",
    "Time since the first attempt of the oldest unanswered payment provider call, or 0 if there is none.",
    &[],
);
/// gRPC.
pub const RPC_SERVER: Metric = histogram(
    "rpc_server_call_duration_seconds",
    "Time from receiving a gRPC call to the start of its response.",
    &["rpc_method", "rpc_response_status_code"],
);
/// Connections.
pub const DB_CONNECTIONS: Metric =
    gauge("brew_db_connections", "Connections in the database pool by state: idle or used.", &["state"]);
/// Readiness.
pub const READY: Metric = gauge("brew_ready", "1 if this process is ready (`/readyz`), otherwise 0.", &[]);
/// Build.
pub const BUILD_INFO: Metric = gauge(
    "brew_build_info",
    "Always 1. The labels give the service and its version.",
    &["service", "version"],
);

/// Share per replica.
pub const RELAY_SHARE: Metric = gauge(
    "brew_relay_share_ratio",
    "This replica's fraction of the rows that polling replicas have recently published.",
    &["source"],
);
/// Record failures by topic.
pub const RELAY_UNSENT: Metric = counter(
    "brew_relay_record_failures_total",
    "Attempts to publish a record that failed, by topic and cause.",
    &["source", "topic", "reason"],
);
/// NOTIFY queue usage.
pub const NOTIFY_QUEUE: Metric = gauge(
    "brew_notify_queue_usage_ratio",
    "Used fraction of the Postgres NOTIFY queue. At 1, every NOTIFY on the server fails.",
    &["source"],
);
/// Restore check pending.
pub const RESTORE_CHECK: Metric = gauge(
    "brew_restore_check_pending",
    "1 while the service waits to compare its database with Kafka, otherwise 0.",
    &["group"],
);
/// Restore findings.
pub const RESTORE_FINDINGS: Metric = gauge(
    "brew_restore_findings",
    "Findings of a database restore that `brewctl reconcile` has not acknowledged.",
    &["group"],
);
/// Pipeline stall.
pub const PIPELINE_STALL: Metric = gauge(
    "brew_pipeline_stall_seconds",
    "Time since events last passed through all services. Order timeouts are suspended meanwhile.",
    &[],
);

/// Every metric of Brew. The Prometheus client adds `process_*` and `target_info`.
pub fn all() -> impl Iterator<Item = &'static Metric> {
    ALL.iter().chain(&[
        RELAY_SHARE,
        RELAY_UNSENT,
        NOTIFY_QUEUE,
        RESTORE_CHECK,
        RESTORE_FINDINGS,
        PIPELINE_STALL,
        EXPORT_FAILURES,
    ])
}

/// The metrics of the first release. The length is part of the type, so later metrics appear only in [`all`].
pub const ALL: [Metric; 28] = [
    OUTBOX_PENDING,
    OUTBOX_OLDEST,
    OUTBOX_PARKED,
    OUTBOX_SLOT,
    RELAY_STREAM,
    RELAY_STREAM_BYTES,
    RELAY_STREAM_SECONDS,
    RELAY_PUBLISHED,
    RELAY_TURNS,
    RELAY_FAILURES,
    RELAY_PARKED,
    RELAY_BATCH,
    RELAY_WAIT,
    RELAY_CLAIM,
    CONSUMER_EVENTS,
    CONSUMER_LAG,
    CONSUMER_DEAD,
    CONSUMER_RETRIES,
    CONSUMER_BATCH,
    ORDER_MOVES,
    ORDER_FINAL,
    ORDER_OPEN,
    GATEWAY_CALLS,
    GATEWAY_OLDEST,
    RPC_SERVER,
    DB_CONNECTIONS,
    READY,
    BUILD_INFO,
];
