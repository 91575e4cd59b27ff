//! What a turn of the relay tells: a span for each record whose trace is sampled, and measurements.

use std::{
    sync::LazyLock,
    time::{Duration, SystemTime},
};

use messaging::{ProducerFailure, RefusedReason, SendOutcome};
use opentelemetry::{
    KeyValue,
    metrics::{BoundCounter, BoundHistogram, Counter, Histogram},
};
use outbox::PendingRow;
use telemetry::{catalogue, metrics, spans};
use time::OffsetDateTime;

use crate::turn::{Turn, TurnError};

static PUBLISHED: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::RELAY_PUBLISHED));
static TURNS: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::RELAY_TURNS));
static FAILURES: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::RELAY_FAILURES));
static UNSENT: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::RELAY_UNSENT));
static PARKED: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::RELAY_PARKED));
static BATCHES: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::rows(&catalogue::RELAY_BATCH));
static WAITS: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::RELAY_WAIT));
static CLAIMS: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::RELAY_CLAIM));

/// The outcome of nearly all turns.
const MOVED: &str = "moved";

/// Of so many rows of a batch it is measured how long they have waited.
const MEASURED: usize = 100;

/// Tells of one relay's batches. Its instruments are found once: to find them by their attributes at each measurement
/// is a thirtieth of what a small batch costs.
pub(crate) struct Teller {
    source: KeyValue,
    sender: spans::Sender,
    published: BoundCounter<u64>,
    moved: BoundCounter<u64>,
    batches: BoundHistogram<f64>,
    waits: BoundHistogram<f64>,
    claims: BoundHistogram<f64>,
}

impl Teller {
    /// For the records that `client_id` sends of `source` to `broker`.
    pub(crate) fn new(source: &str, client_id: &str, broker: &str) -> Self {
        let source = KeyValue::new("source", source.to_owned());
        let label = std::slice::from_ref(&source);
        Self {
            sender: spans::Sender::new(client_id, broker),
            published: PUBLISHED.bind(label),
            moved: TURNS.bind(&[source.clone(), KeyValue::new("outcome", MOVED)]),
            batches: BATCHES.bind(label),
            waits: WAITS.bind(label),
            claims: CLAIMS.bind(label),
            source,
        }
    }

    /// A batch was sent, begun at `began`.
    pub(crate) fn sent(&self, rows: &[PendingRow<'_>], outcome: &SendOutcome, began: SystemTime) {
        self.batches.record(rows.len() as f64);
        self.count_failures(rows, outcome);
        let now = OffsetDateTime::now_utc();
        let each = rows.len().div_ceil(MEASURED).max(1);
        for (position, (row, ack)) in rows.iter().zip(&outcome.acks).enumerate() {
            let waited = || now - row.created_at;
            if position % each == 0 && ack.is_some() {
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
                created: &row.headers,
                sender: &self.sender,
                waited: Some((
                    i64::try_from(waited().whole_milliseconds()).unwrap_or(i64::MAX),
                    i64::from(row.blocked.map_or(0, |blocked| blocked.attempts)) + 1,
                )),
                error: ack.is_none().then(|| why(position, outcome)),
            };
            spans::send(&send, began);
        }
    }

    fn count_failures(&self, rows: &[PendingRow<'_>], outcome: &SendOutcome) {
        for (position, (row, ack)) in rows.iter().zip(&outcome.acks).enumerate() {
            if ack.is_none() {
                let topic = if events::topic::is_name(row.topic) { row.topic } else { "(invalid)" };
                let (topic, reason) = (
                    KeyValue::new("topic", topic.to_owned()),
                    KeyValue::new("reason", why(position, outcome)),
                );
                UNSENT.add(1, &[self.source.clone(), topic, reason]);
            }
        }
    }

    /// A turn that claimed shards has ended; they were locked for `claimed`.
    pub(crate) fn turned(&self, turn: &Result<Turn, TurnError>, claimed: Duration) {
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

    /// So many rows are in Kafka.
    pub(crate) fn published(&self, rows: usize) {
        self.published.add(rows as u64);
    }
}

/// A turn did not go well.
pub(crate) fn failed(source: &str, error: &TurnError) {
    let reason = match error {
        TurnError::Outbox(_) => "outbox",
        TurnError::Kafka(messaging::Error::PartitionCount { .. }) => "topic",
        TurnError::Kafka(_) => "broker_away",
        TurnError::Progress { .. } => "progress",
        TurnError::Send { failure, .. } => reason(failure),
    };
    FAILURES.add(1, &[KeyValue::new("source", source.to_owned()), KeyValue::new("reason", reason)]);
}

/// So many rows were parked.
pub(crate) fn parked(source: &str, rows: usize) {
    PARKED.add(rows as u64, &[KeyValue::new("source", source.to_owned())]);
}

fn why(position: usize, outcome: &SendOutcome) -> &'static str {
    let refused = outcome.refused.iter().find(|(refused, _)| *refused == position);
    match (refused, &outcome.failure) {
        (Some((_, RefusedReason::TooLarge { .. })), _) => "too_large",
        (Some((_, RefusedReason::UnknownTopic)), _) => "unknown_topic",
        (Some((_, RefusedReason::TopicName)), _) => "topic_name",
        (Some((_, RefusedReason::Rejected(_))), _) => "rejected",
        (Some((_, RefusedReason::PartitionAway(_))), _) => "partition_away",
        (Some((_, RefusedReason::QueueFull)), _) => "queue_full",
        (None, Some(failure)) => reason(failure),
        (None, None) => "held_back",
    }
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
    }
}
