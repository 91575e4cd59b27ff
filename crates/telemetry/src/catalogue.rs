//! All metrics of Brew's services, under their Prometheus names. A test scrapes every one of them.
#![expect(missing_docs, reason = "each metric has its help text")]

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

pub const OUTBOX_PENDING: Metric = gauge(
    "brew_outbox_pending_rows",
    "Rows waiting to be published. Counts above 10,000 are estimated from row ids.",
    &["source"],
);
pub const OUTBOX_OLDEST: Metric = gauge(
    "brew_outbox_oldest_pending_age_seconds",
    "Age of the oldest row waiting to be published, or 0 if there is none.",
    &["source"],
);
pub const OUTBOX_PARKED: Metric =
    gauge("brew_outbox_parked_rows", "Rows that cannot be sent until an operator intervenes.", &["source"]);
pub const OUTBOX_DRIFT: Metric = gauge(
    "brew_outbox_drift_problems",
    "Changes to the outbox, its inbox or its bridges that can stop or misdirect events.",
    &["source"],
);
pub const OUTBOX_SLOT: Metric = gauge(
    "brew_outbox_slot_lag_bytes",
    "Most WAL retained by any replication slot of the outbox database, or 0 without a slot.",
    &["source"],
);
/// The replica that reads the replication slot is the CDC leader.
pub const RELAY_STREAM: Metric = gauge(
    "brew_relay_stream_active",
    "In CDC and connector mode, 1 on the replica that reads the WAL and 0 on standby replicas.",
    &["source"],
);
pub const RELAY_STREAM_BYTES: Metric = gauge(
    "brew_relay_stream_lag_bytes",
    "WAL written since the last position that was published and marked. Reported by the active CDC replica.",
    &["source"],
);
pub const RELAY_STREAM_SECONDS: Metric = gauge(
    "brew_relay_stream_lag_seconds",
    "Age of the last published transaction, or 0 if no newer WAL is waiting. Reported by the active CDC replica.",
    &["source"],
);
pub const RELAY_PUBLISHED: Metric =
    counter("brew_relay_published_total", "Rows that Kafka has acknowledged.", &["source"]);
pub const RELAY_TURNS: Metric = counter(
    "brew_relay_turns_total",
    "Relay iterations that locked shards, by outcome.",
    &["source", "outcome"],
);
pub const RELAY_FAILURES: Metric =
    counter("brew_relay_failures_total", "Failed relay iterations, by reason.", &["source", "reason"]);
pub const RELAY_PARKED: Metric = counter(
    "brew_relay_parked_total",
    "Rows that the relay parked because they could not be sent.",
    &["source"],
);
pub const RELAY_BATCH: Metric = histogram("brew_relay_batch_rows", "Rows per relay batch.", &["source"]);
pub const RELAY_WAIT: Metric = histogram(
    "brew_relay_commit_to_ack_seconds",
    "Time from the start of a row's transaction to Kafka's acknowledgement. Samples up to 100 rows per batch.",
    &["source"],
);
pub const RELAY_CLAIM: Metric =
    histogram("brew_relay_claim_seconds", "Time for which a batch held its shard locks.", &["source"]);
pub const CONSUMER_EVENTS: Metric = counter(
    "brew_consumer_events_total",
    "Consumed events by outcome: inserted (applied), skipped (duplicate) or held (behind an earlier event).",
    &["group", "outcome"],
);
pub const CONSUMER_LAG: Metric = gauge(
    "brew_consumer_lag_records",
    "Records not yet processed in the partitions assigned to this process.",
    &["group", "topic"],
);
pub const CONSUMER_DEAD: Metric =
    counter("brew_consumer_dead_letters_total", "Records sent to a dead-letter topic.", &["group"]);
pub const CONSUMER_RETRIES: Metric = counter(
    "brew_consumer_retries_total",
    "Retries of failed consumer batches, by reason.",
    &["group", "reason"],
);
pub const CONSUMER_BATCH: Metric = histogram(
    "brew_consumer_batch_seconds",
    "Duration of one attempt to apply a batch in a database transaction.",
    &["group"],
);
pub const ORDER_MOVES: Metric =
    counter("brew_order_moves_total", "Order status changes, by new status.", &["status"]);
pub const ORDER_FINAL: Metric = histogram(
    "brew_order_final_seconds",
    "Time from accepting an order to completing or cancelling it.",
    &["status"],
);
pub const ORDER_OPEN: Metric = gauge(
    "brew_order_oldest_open_age_seconds",
    "Age of the oldest order that is neither completed nor cancelled, or 0 if there is none.",
    &[],
);
pub const EXPORT_FAILURES: Metric =
    counter("brew_span_export_failures_total", "Batches of spans that did not reach the collector.", &[]);
pub const GATEWAY_CALLS: Metric = histogram(
    "brew_gateway_call_seconds",
    "Duration of payment provider calls by outcome: settled, unclear (retried) or senseless (needs an operator).",
    &["operation", "outcome"],
);
pub const GATEWAY_OLDEST: Metric = gauge(
    "brew_gateway_oldest_call_age_seconds",
    "Time since the first attempt of the oldest unanswered payment provider call, or 0 if there is none.",
    &[],
);
pub const RPC_SERVER: Metric = histogram(
    "rpc_server_call_duration_seconds",
    "Time from receiving a gRPC call to the start of its response.",
    &["rpc_method", "rpc_response_status_code"],
);
pub const DB_CONNECTIONS: Metric =
    gauge("brew_db_connections", "Connections in the database pool by state: idle or used.", &["state"]);
pub const READY: Metric = gauge("brew_ready", "1 if this process is ready (`/readyz`), otherwise 0.", &[]);
pub const BUILD_INFO: Metric = gauge(
    "brew_build_info",
    "Always 1. The labels give the service and its version.",
    &["service", "version"],
);

pub const RELAY_SHARE: Metric = gauge(
    "brew_relay_share_ratio",
    "This replica's fraction of the rows that polling replicas have recently published.",
    &["source"],
);
pub const RELAY_UNSENT: Metric = counter(
    "brew_relay_record_failures_total",
    "Attempts to publish a record that failed, by topic and cause.",
    &["source", "topic", "reason"],
);
pub const NOTIFY_QUEUE: Metric = gauge(
    "brew_notify_queue_usage_ratio",
    "Used fraction of the Postgres NOTIFY queue. At 1, every NOTIFY on the server fails.",
    &["source"],
);
/// The comparison is the restore check, which finds transactions that were lost in a restore or failover.
pub const RESTORE_CHECK: Metric = gauge(
    "brew_restore_check_pending",
    "1 while the service waits to compare its database with Kafka, otherwise 0.",
    &["group"],
);
pub const RESTORE_FINDINGS: Metric = gauge(
    "brew_restore_findings",
    "Findings of a database restore that `brewctl reconcile` has not acknowledged.",
    &["group"],
);
pub const PIPELINE_STALL: Metric = gauge(
    "brew_pipeline_stall_seconds",
    "Time since events last passed through all services. Order timeouts are suspended meanwhile.",
    &[],
);
pub const CREDENTIAL_FAILING: Metric = gauge(
    "brew_credential_refresh_failing",
    "1 while a password, token or certificate cannot be refreshed. The previous one stays in use.",
    &["credential"],
);
pub const CERTIFICATE_EXPIRY: Metric = gauge(
    "brew_tls_certificate_expiry_timestamp_seconds",
    "Unix time at which the certificate that this process serves expires.",
    &[],
);
pub const KAFKA_THROTTLED: Metric = counter(
    "brew_kafka_throttled_responses_total",
    "Responses with which a broker delayed this process's producers because of a quota.",
    &[],
);
pub const CONSUMER_STUCK: Metric =
    gauge("brew_consumer_stuck_keys", "Keys whose next event a consumer cannot apply.", &["group", "reason"]);
pub const CONSUMER_WAITING: Metric = gauge(
    "brew_consumer_waiting_events",
    "Events that wait in a consumer's database, by state: parked, retrying or queued.",
    &["group", "state"],
);
pub const CONSUMER_OLDEST: Metric = gauge(
    "brew_consumer_oldest_waiting_age_seconds",
    "The longest time for which a key in a consumer's database has made no progress.",
    &["group"],
);
pub const CONSUMER_BATCH_LIMIT: Metric = gauge(
    "brew_consumer_batch_limit_events",
    "The most events that inbox-receiver puts into a batch now. Failures lower it below --batch.",
    &["group"],
);
pub const CONSUMER_PAUSED: Metric =
    gauge("brew_consumer_paused", "1 while an operator has paused a consumer.", &["group"]);
pub const CONSUMER_GAPS: Metric = gauge(
    "brew_consumer_gaps",
    "Partitions in which a consumer may have missed records, until an operator accepts that.",
    &["group"],
);
pub const GROUP_LAG: Metric = gauge(
    "brew_group_lag_records",
    "Records that a consumer group has not committed, plus a receiver's stored backlog. Exported by the console.",
    &["group", "topic"],
);
pub const GROUP_MEMBERS: Metric = gauge(
    "brew_group_members",
    "Members of a consumer group, or 0 during a rebalance. Exported by the console.",
    &["group"],
);
pub const GROUP_STOPPED: Metric = gauge(
    "brew_group_stopped",
    "1 while a group does not read waiting records, or a replay or rename stops it. Exported by the console.",
    &["group"],
);
pub const GROUP_DEAD_LETTERS: Metric = gauge(
    "brew_group_dead_letters",
    "Dead letters that have not been redriven or discarded. Exported by the console.",
    &["group"],
);
pub const GROUP_MISSING: Metric = gauge(
    "brew_group_missing_events",
    "Events that a group has passed and its inbox lacks. Exported by the console.",
    &["group"],
);
pub const GROUP_UNCHECKED: Metric = gauge(
    "brew_group_unchecked",
    "1 while the console cannot check a consumer for missing events. Exported by the console.",
    &["group"],
);
pub const OUTBOX_TIMER_LATENESS: Metric = gauge(
    "brew_outbox_timer_lateness_seconds",
    "Time for which the earliest waiting timer has been due, or 0 if none is due.",
    &["source"],
);
pub const OUTBOX_OVERDUE: Metric = gauge(
    "brew_outbox_overdue_partitions",
    "Tomorrow's partition if it is missing, and the partitions that should have been dropped over a day ago.",
    &["source", "work", "cause"],
);
pub const OUTBOX_GAPS: Metric = gauge(
    "brew_outbox_gaps",
    "In connector mode, the causes for which the slot may have missed events, until an operator accepts them.",
    &["source"],
);
pub const CONSUMER_PRUNING: Metric = gauge(
    "brew_consumer_pruning_failing",
    "1 while a consumer cannot prune its inbox, by cause: topic_retention, unknown_retention or delete.",
    &["group", "cause"],
);

/// Every metric that Brew defines. The Prometheus client adds `process_*` and `target_info`.
pub const ALL: &[Metric] = &[
    OUTBOX_PENDING,
    OUTBOX_OLDEST,
    OUTBOX_PARKED,
    OUTBOX_DRIFT,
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
    EXPORT_FAILURES,
    GATEWAY_CALLS,
    GATEWAY_OLDEST,
    RPC_SERVER,
    DB_CONNECTIONS,
    READY,
    BUILD_INFO,
    RELAY_SHARE,
    RELAY_UNSENT,
    NOTIFY_QUEUE,
    RESTORE_CHECK,
    RESTORE_FINDINGS,
    PIPELINE_STALL,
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
    GROUP_UNCHECKED,
    OUTBOX_TIMER_LATENESS,
    OUTBOX_OVERDUE,
    OUTBOX_GAPS,
    CONSUMER_PRUNING,
];
