//! All metrics of Brew's services, under their Prometheus names. A test scrapes every one of them.

/// A Prometheus metric type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// Observations counted in buckets.
    Histogram,
}

/// The definition of a metric.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// The Prometheus name.
    pub name: &'static str,
    /// The metric type.
    pub kind: Kind,
    /// The description in the `# HELP` line.
    pub help: &'static str,
    /// The label names. No label's cardinality grows with the number of orders.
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

/// The number of pending rows.
pub const OUTBOX_PENDING: Metric = gauge(
    "brew_outbox_pending_rows",
    "Rows waiting to be published. Counts above 10,000 are estimated from row ids.",
    &["source"],
);
/// The age of the oldest pending row.
pub const OUTBOX_OLDEST: Metric = gauge(
    "brew_outbox_oldest_pending_age_seconds",
    "Age of the oldest row waiting to be published, or 0 if there is none.",
    &["source"],
);
/// The number of parked rows, which cannot be published until an operator intervenes.
pub const OUTBOX_PARKED: Metric =
    gauge("brew_outbox_parked_rows", "Rows that cannot be sent until an operator intervenes.", &["source"]);
/// The number of differences from the installed schema that can stop or misdirect events.
pub const OUTBOX_DRIFT: Metric = gauge(
    "brew_outbox_drift_problems",
    "Changes to the outbox, its inbox or its bridges that can stop or misdirect events.",
    &["source"],
);
/// The largest amount of WAL, in bytes, retained by any one replication slot in the outbox's database.
pub const OUTBOX_SLOT: Metric = gauge(
    "brew_outbox_slot_lag_bytes",
    "Most WAL retained by any replication slot of the outbox database, or 0 without a slot.",
    &["source"],
);
/// Whether this replica is the CDC leader, the one replica that reads the outbox's replication slot.
pub const RELAY_STREAM: Metric = gauge(
    "brew_relay_stream_active",
    "In CDC and connector mode, 1 on the replica that reads the WAL and 0 on standby replicas.",
    &["source"],
);
/// The CDC lag in bytes.
pub const RELAY_STREAM_BYTES: Metric = gauge(
    "brew_relay_stream_lag_bytes",
    "WAL written since the last position that was published and marked. Reported by the active CDC replica.",
    &["source"],
);
/// The CDC lag in seconds.
pub const RELAY_STREAM_SECONDS: Metric = gauge(
    "brew_relay_stream_lag_seconds",
    "Age of the last published transaction, or 0 if no newer WAL is waiting. Reported by the active CDC replica.",
    &["source"],
);
/// The number of published rows.
pub const RELAY_PUBLISHED: Metric =
    counter("brew_relay_published_total", "Rows that Kafka has acknowledged.", &["source"]);
/// The number of relay iterations.
pub const RELAY_TURNS: Metric = counter(
    "brew_relay_turns_total",
    "Relay iterations that locked shards, by outcome.",
    &["source", "outcome"],
);
/// The number of failed relay iterations.
pub const RELAY_FAILURES: Metric =
    counter("brew_relay_failures_total", "Failed relay iterations, by reason.", &["source", "reason"]);
/// The number of rows that the relay has parked.
pub const RELAY_PARKED: Metric = counter(
    "brew_relay_parked_total",
    "Rows that the relay parked because they could not be sent.",
    &["source"],
);
/// The size of relay batches.
pub const RELAY_BATCH: Metric = histogram("brew_relay_batch_rows", "Rows per relay batch.", &["source"]);
/// The time until Kafka acknowledges a row, measured from the start of the transaction that inserted it.
pub const RELAY_WAIT: Metric = histogram(
    "brew_relay_commit_to_ack_seconds",
    "Time from the start of a row's transaction to Kafka's acknowledgement. Samples up to 100 rows per batch.",
    &["source"],
);
/// How long a relay batch holds its locks on the outbox's shards.
pub const RELAY_CLAIM: Metric =
    histogram("brew_relay_claim_seconds", "Time for which a batch held its shard locks.", &["source"]);
/// The number of consumed events, by outcome.
pub const CONSUMER_EVENTS: Metric = counter(
    "brew_consumer_events_total",
    "Consumed events by outcome: inserted (applied), skipped (duplicate) or held (behind an earlier event).",
    &["group", "outcome"],
);
/// The consumer lag in records.
pub const CONSUMER_LAG: Metric = gauge(
    "brew_consumer_lag_records",
    "Records not yet processed in the partitions assigned to this process.",
    &["group", "topic"],
);
/// The number of dead letters.
pub const CONSUMER_DEAD: Metric =
    counter("brew_consumer_dead_letters_total", "Records sent to a dead-letter topic.", &["group"]);
/// The number of consumer batch retries.
pub const CONSUMER_RETRIES: Metric = counter(
    "brew_consumer_retries_total",
    "Retries of failed consumer batches, by reason.",
    &["group", "reason"],
);
/// The duration of consumer batches.
pub const CONSUMER_BATCH: Metric = histogram(
    "brew_consumer_batch_seconds",
    "Duration of one attempt to apply a batch in a database transaction.",
    &["group"],
);
/// The number of order status changes.
pub const ORDER_MOVES: Metric =
    counter("brew_order_moves_total", "Order status changes, by new status.", &["status"]);
/// The time that orders take to reach a final status.
pub const ORDER_FINAL: Metric = histogram(
    "brew_order_final_seconds",
    "Time from accepting an order to completing or cancelling it.",
    &["status"],
);
/// The age of the oldest open order.
pub const ORDER_OPEN: Metric = gauge(
    "brew_order_oldest_open_age_seconds",
    "Age of the oldest order that is neither completed nor cancelled, or 0 if there is none.",
    &[],
);
/// The number of span batches that could not be exported.
pub const EXPORT_FAILURES: Metric =
    counter("brew_span_export_failures_total", "Batches of spans that did not reach the collector.", &[]);
/// The duration of payment provider calls.
pub const GATEWAY_CALLS: Metric = histogram(
    "brew_gateway_call_seconds",
    "Duration of payment provider calls by outcome: settled, unclear (retried) or senseless (needs an operator).",
    &["operation", "outcome"],
);
/// The age of the oldest unanswered payment provider call.
pub const GATEWAY_OLDEST: Metric = gauge(
    "brew_gateway_oldest_call_age_seconds",
    "Time since the first attempt of the oldest unanswered payment provider call, or 0 if there is none.",
    &[],
);
/// The duration of incoming gRPC calls.
pub const RPC_SERVER: Metric = histogram(
    "rpc_server_call_duration_seconds",
    "Time from receiving a gRPC call to the start of its response.",
    &["rpc_method", "rpc_response_status_code"],
);
/// The number of pooled database connections.
pub const DB_CONNECTIONS: Metric =
    gauge("brew_db_connections", "Connections in the database pool by state: idle or used.", &["state"]);
/// Whether the process is ready.
pub const READY: Metric = gauge("brew_ready", "1 if this process is ready (`/readyz`), otherwise 0.", &[]);
/// The service's name and version.
pub const BUILD_INFO: Metric = gauge(
    "brew_build_info",
    "Always 1. The labels give the service and its version.",
    &["service", "version"],
);

/// This replica's share of the published rows.
pub const RELAY_SHARE: Metric = gauge(
    "brew_relay_share_ratio",
    "This replica's fraction of the rows that polling replicas have recently published.",
    &["source"],
);
/// The number of failed attempts to publish a record, by topic and cause.
pub const RELAY_UNSENT: Metric = counter(
    "brew_relay_record_failures_total",
    "Attempts to publish a record that failed, by topic and cause.",
    &["source", "topic", "reason"],
);
/// The fraction of the Postgres `NOTIFY` queue that is in use.
pub const NOTIFY_QUEUE: Metric = gauge(
    "brew_notify_queue_usage_ratio",
    "Used fraction of the Postgres NOTIFY queue. At 1, every NOTIFY on the server fails.",
    &["source"],
);
/// Whether the service is waiting for its restore check. This check compares the service's database with Kafka, to find
/// transactions that were lost in a restore or failover.
pub const RESTORE_CHECK: Metric = gauge(
    "brew_restore_check_pending",
    "1 while the service waits to compare its database with Kafka, otherwise 0.",
    &["group"],
);
/// The number of problems that the restore check found and that no operator has acknowledged yet.
pub const RESTORE_FINDINGS: Metric = gauge(
    "brew_restore_findings",
    "Findings of a database restore that `brewctl reconcile` has not acknowledged.",
    &["group"],
);
/// How long the shop's pipeline has been stalled: the time since events last passed through all of its services.
pub const PIPELINE_STALL: Metric = gauge(
    "brew_pipeline_stall_seconds",
    "Time since events last passed through all services. Order timeouts are suspended meanwhile.",
    &[],
);
/// Whether a password, a token or a certificate cannot be refreshed.
pub const CREDENTIAL_FAILING: Metric = gauge(
    "brew_credential_refresh_failing",
    "1 while a password, token or certificate cannot be refreshed. The previous one stays in use.",
    &["credential"],
);
/// When the gRPC server's certificate expires.
pub const CERTIFICATE_EXPIRY: Metric = gauge(
    "brew_tls_certificate_expiry_timestamp_seconds",
    "Unix time at which the certificate that this process serves expires.",
    &[],
);
/// The number of throttled produce responses.
pub const KAFKA_THROTTLED: Metric = counter(
    "brew_kafka_throttled_responses_total",
    "Responses with which a broker delayed this process's producers because of a quota.",
    &[],
);
/// The number of keys that inbox-receiver cannot deliver.
pub const CONSUMER_STUCK: Metric =
    gauge("brew_consumer_stuck_keys", "Keys whose next event a consumer cannot apply.", &["group", "reason"]);
/// A receiver's waiting events.
pub const CONSUMER_WAITING: Metric = gauge(
    "brew_consumer_waiting_events",
    "Events that wait in a consumer's database, by state: parked, retrying or queued.",
    &["group", "state"],
);
/// The age of a receiver's oldest waiting event.
pub const CONSUMER_OLDEST: Metric = gauge(
    "brew_consumer_oldest_waiting_age_seconds",
    "The longest time for which a key in a consumer's database has made no progress.",
    &["group"],
);
/// A receiver's current batch size.
pub const CONSUMER_BATCH_LIMIT: Metric = gauge(
    "brew_consumer_batch_limit_events",
    "The most events that inbox-receiver puts into a batch now. Failures lower it below --batch.",
    &["group"],
);
/// Whether a receiver is paused.
pub const CONSUMER_PAUSED: Metric =
    gauge("brew_consumer_paused", "1 while an operator has paused a consumer.", &["group"]);
/// A consumer's gaps.
pub const CONSUMER_GAPS: Metric = gauge(
    "brew_consumer_gaps",
    "Partitions in which a consumer may have missed records, until an operator accepts that.",
    &["group"],
);
/// Records that a consumer group has not committed.
pub const GROUP_LAG: Metric = gauge(
    "brew_group_lag_records",
    "Records that a consumer group has not committed, plus a receiver's stored backlog. Exported by the console.",
    &["group", "topic"],
);
/// Members of a consumer group, or 0 during a rebalance.
pub const GROUP_MEMBERS: Metric = gauge(
    "brew_group_members",
    "Members of a consumer group, or 0 during a rebalance. Exported by the console.",
    &["group"],
);
/// 1 while records wait and the group does not advance.
pub const GROUP_STOPPED: Metric = gauge(
    "brew_group_stopped",
    "1 while records wait and the group does not advance. Exported by the console.",
    &["group"],
);
/// Dead letters that have not been redriven or discarded.
pub const GROUP_DEAD_LETTERS: Metric = gauge(
    "brew_group_dead_letters",
    "Dead letters that have not been redriven or discarded. Exported by the console.",
    &["group"],
);
/// Events that a group has passed and its inbox lacks.
pub const GROUP_MISSING: Metric = gauge(
    "brew_group_missing_events",
    "Events that a group has passed and its inbox lacks. Exported by the console.",
    &["group"],
);
/// 1 while the console cannot check a consumer for missing events.
pub const GROUP_UNCHECKED: Metric = gauge(
    "brew_group_unchecked",
    "1 while the console cannot check a consumer for missing events. Exported by the console.",
    &["group"],
);
/// The lateness of the earliest timer.
pub const OUTBOX_TIMER_LATENESS: Metric = gauge(
    "brew_outbox_timer_lateness_seconds",
    "Time for which the earliest waiting timer has been due, or 0 if none is due.",
    &["source"],
);
/// The partitions that maintenance has failed to create or to drop in time.
pub const OUTBOX_OVERDUE: Metric = gauge(
    "brew_outbox_overdue_partitions",
    "Tomorrow's partition if it is missing, and the partitions that should have been dropped over a day ago.",
    &["source", "work", "cause"],
);
/// A connector's gaps.
pub const OUTBOX_GAPS: Metric = gauge(
    "brew_outbox_gaps",
    "In connector mode, the causes for which the slot may have missed events, until an operator accepts them.",
    &["source"],
);
/// Whether a consumer cannot prune its inbox.
pub const CONSUMER_PRUNING: Metric = gauge(
    "brew_consumer_pruning_failing",
    "1 while a consumer cannot prune its inbox, by cause: topic_retention, unknown_retention or delete.",
    &["group", "cause"],
);

/// Returns every metric that Brew defines. The Prometheus client adds `process_*` and `target_info`.
pub fn all() -> impl Iterator<Item = &'static Metric> {
    ALL.iter().chain(&[
        OUTBOX_DRIFT,
        RELAY_SHARE,
        RELAY_UNSENT,
        NOTIFY_QUEUE,
        RESTORE_CHECK,
        RESTORE_FINDINGS,
        PIPELINE_STALL,
        EXPORT_FAILURES,
        CREDENTIAL_FAILING,
        CERTIFICATE_EXPIRY,
        KAFKA_THROTTLED,
        CONSUMER_STUCK,
        CONSUMER_WAITING,
        CONSUMER_OLDEST,
        CONSUMER_BATCH_LIMIT,
        CONSUMER_PAUSED,
        CONSUMER_GAPS,
        GROUP_LAG,
        GROUP_MEMBERS,
        GROUP_STOPPED,
        GROUP_DEAD_LETTERS,
        GROUP_MISSING,
        OUTBOX_TIMER_LATENESS,
        OUTBOX_OVERDUE,
        OUTBOX_GAPS,
        CONSUMER_PRUNING,
        GROUP_UNCHECKED,
    ])
}

/// The metrics of the first release. The array's length is part of its public type and cannot change, so later metrics
/// appear only in [`all`].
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
