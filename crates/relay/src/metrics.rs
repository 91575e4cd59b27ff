//! Records the relay's metrics. Also creates a span for each Kafka record whose trace is sampled.

use std::{
    sync::{
        Arc, LazyLock,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use messaging::{
    producer::{ProducerFailure, RefusedReason, SendOutcome},
    send_failure::NOT_AUTHORIZED,
};
use opentelemetry::{
    KeyValue,
    metrics::{BoundCounter, BoundHistogram, Counter, Histogram},
};
use outbox::PendingRow;
use telemetry::{catalogue, metrics, spans};
use time::OffsetDateTime;

use crate::{
    Setup,
    state_log::StateLog,
    turn::{Turn, TurnError},
};

static PUBLISHED: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::RELAY_PUBLISHED));
static TURNS: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::RELAY_TURNS));
static FAILURES: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::RELAY_FAILURES));
static UNSENT: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::RELAY_UNSENT));
static PARKED: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::RELAY_PARKED));
static BATCHES: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::rows(&catalogue::RELAY_BATCH));
static WAITS: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::RELAY_WAIT));
static CLAIMS: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::RELAY_CLAIM));

/// The `outcome` label of an iteration that made progress, which is the most common outcome.
const MOVED: &str = "moved";

/// The time from a row's creation to its ack is recorded for at most this many rows per batch.
const SAMPLED_ROWS: usize = 100;

/// The metric instruments of one worker. They are bound to their labels once, because looking up the labels on every
/// use takes 3 % of the time of a small batch.
pub(crate) struct BatchMetrics {
    source: KeyValue,
    sender: spans::Sender,
    published: BoundCounter<u64>,
    unannounced_rows: Arc<AtomicI64>,
    log: Arc<StateLog>,
    moved: BoundCounter<u64>,
    batches: BoundHistogram<f64>,
    waits: BoundHistogram<f64>,
    claims: BoundHistogram<f64>,
}

impl BatchMetrics {
    pub(crate) fn new(setup: &Setup) -> Self {
        let source = KeyValue::new("source", setup.source.name.clone());
        let label = std::slice::from_ref(&source);
        // All outboxes that match one schema pattern share their histograms. This limits the number of time series,
        // because each histogram has up to 19.
        let histogram_label = &[KeyValue::new("source", setup.configured_name.clone())];
        Self {
            sender: spans::Sender::new(&setup.client_id(), setup.kafka.first_broker()),
            published: PUBLISHED.bind(label),
            unannounced_rows: Arc::clone(&setup.unannounced_rows),
            log: Arc::clone(&setup.log),
            moved: TURNS.bind(&[source.clone(), KeyValue::new("outcome", MOVED)]),
            batches: BATCHES.bind(histogram_label),
            waits: WAITS.bind(histogram_label),
            claims: CLAIMS.bind(histogram_label),
            source,
        }
    }

    /// Records the metrics and spans of a batch whose send began at `started`.
    pub(crate) fn sent(&self, rows: &[PendingRow<'_>], outcome: &SendOutcome, started: SystemTime) {
        self.batches.record(rows.len() as f64);
        self.count_failures(rows, outcome);
        let now = OffsetDateTime::now_utc();
        let sample_every = rows.len().div_ceil(SAMPLED_ROWS).max(1);
        for (position, (row, ack)) in rows.iter().zip(&outcome.acks).enumerate() {
            let waited = || now - row.created_at;
            if position % sample_every == 0 && ack.is_some() {
                self.waits.record(waited().as_seconds_f64().max(0.0));
            }
            if !spans::sampled(&row.headers) {
                continue;
            }
            let event_id = row.event_id.to_string();
            let message = spans::Message {
                topic: row.topic,
                partition: ack.map(|ack| ack.partition),
                offset: ack.map(|ack| ack.offset),
                key: row.aggregate_id,
                event_id: &event_id,
            };
            let send = spans::Send {
                message,
                event_type: row.event_type,
                created: &row.headers,
                sender: &self.sender,
                waited: Some((
                    i64::try_from(waited().whole_milliseconds()).unwrap_or(i64::MAX),
                    i64::from(row.blocked.map_or(0, |blocked| blocked.attempts)) + 1,
                )),
                error: ack.is_none().then(|| unsent_reason(position, rows, outcome)),
            };
            spans::record_send(&send, started);
        }
    }

    fn count_failures(&self, rows: &[PendingRow<'_>], outcome: &SendOutcome) {
        for (position, (row, ack)) in rows.iter().zip(&outcome.acks).enumerate() {
            if ack.is_none() {
                let topic = if events::topic::is_name(row.topic) { row.topic } else { "(invalid)" };
                let (topic, reason) = (
                    KeyValue::new("topic", topic.to_owned()),
                    KeyValue::new("reason", unsent_reason(position, rows, outcome)),
                );
                UNSENT.add(1, &[self.source.clone(), topic, reason]);
            }
        }
    }

    /// Records the outcome of a batch. `claimed` is how long the batch held its shard locks.
    pub(crate) fn batch_ended(&self, turn: &Result<Turn, TurnError>, claimed: Duration) {
        self.claims.record(claimed.as_secs_f64());
        let (outcome, published) = match turn {
            Ok(Turn::Moved { rows }) => (MOVED, *rows),
            Ok(Turn::Idle) => ("idle", 0),
            Ok(Turn::Elsewhere) => ("elsewhere", 0),
            Ok(Turn::Standby) => ("standby", 0),
            Ok(Turn::Held) => ("held", 0),
            Err(TurnError::Send { acknowledged, .. }) => ("failed", *acknowledged),
            Err(_) => ("failed", 0),
        };
        self.published(published);
        if outcome == MOVED {
            self.moved.add(1);
        } else {
            TURNS.add(1, &[self.source.clone(), KeyValue::new("outcome", outcome)]);
        }
    }

    /// Counts acknowledged rows.
    pub(crate) fn published(&self, rows: usize) {
        self.published.add(rows as u64);
        self.log.published(rows);
        self.unannounced_rows.fetch_add(rows as i64, Relaxed);
    }
}

/// Counts a failed iteration.
pub(crate) fn failed(source: &str, error: &TurnError) {
    let reason = match error {
        TurnError::Outbox(_) => "outbox",
        TurnError::Kafka(messaging::Error::PartitionCount { .. }) => "topic",
        TurnError::Kafka(messaging::Error::ForeignCluster { .. }) => "cluster",
        TurnError::Kafka(_) => "broker_away",
        TurnError::Progress { .. } => "progress",
        TurnError::Send { failure, .. } => reason(failure),
    };
    count_failure(source, reason);
}

pub(crate) fn count_failure(source: &str, reason: &'static str) {
    FAILURES.add(1, &[KeyValue::new("source", source.to_owned()), KeyValue::new("reason", reason)]);
}

/// Counts parked rows.
pub(crate) fn parked(source: &str, rows: usize) {
    PARKED.add(rows as u64, &[KeyValue::new("source", source.to_owned())]);
}

fn unsent_reason(position: usize, rows: &[PendingRow<'_>], outcome: &SendOutcome) -> &'static str {
    let refused = outcome.refused.iter().find(|(refused, _)| *refused == position);
    let is_own_topic = |(refused, _): &(usize, RefusedReason)| rows[*refused].topic == rows[position].topic;
    match (refused.map(|(_, why)| why), &outcome.failure) {
        (Some(RefusedReason::TooLarge { .. }), _) => "too_large",
        (Some(RefusedReason::UnknownTopic), _) => "unknown_topic",
        (Some(RefusedReason::TopicName), _) => "topic_name",
        (Some(RefusedReason::Rejected(_)), _) => "rejected",
        (Some(RefusedReason::PartitionAway(NOT_AUTHORIZED)), _) => "unauthorized",
        (Some(RefusedReason::PartitionAway(_)), _) => "partition_away",
        (Some(RefusedReason::Layout(_)), _) => "layout",
        (Some(RefusedReason::QueueFull), _) => "queue_full",
        (None, Some(failure)) if !is_about_one_topic(failure) || outcome.refused.iter().any(is_own_topic) => {
            reason(failure)
        }
        (None, _) => "held_back",
    }
}

fn is_about_one_topic(failure: &ProducerFailure) -> bool {
    use ProducerFailure::{BadRecord, Silent, Topic, Unauthorized};
    matches!(failure, BadRecord(_) | Silent | Topic(_) | Unauthorized(_))
}

fn reason(failure: &ProducerFailure) -> &'static str {
    match failure {
        ProducerFailure::Deadline => "deadline",
        ProducerFailure::Silent => "silent",
        ProducerFailure::Transient(_) => "transient",
        ProducerFailure::BadRecord(_) => "bad_record",
        ProducerFailure::Topic(_) => "topic",
        ProducerFailure::Unauthorized(_) => "unauthorized",
        ProducerFailure::Fatal(_) => "fatal",
        ProducerFailure::PartitionsChanged => "partitions_changed",
        ProducerFailure::ClusterChanged => "cluster",
    }
}
