//! Writes dead letters. A dead letter is a copy of a record that a consumer cannot decode or apply. Its headers give
//! the reason for the failure.

use std::{
    sync::LazyLock,
    time::{Duration, SystemTime},
};

use events::{header, topic};
use opentelemetry::{KeyValue, metrics::Counter};
use telemetry::{catalogue, metrics, spans};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::time::Instant;

pub use crate::redrive::{DeadLetter, redrive, renew};
use crate::{
    Error, KafkaOptions, Received, Record,
    processing::{count_retry, event_id_of, trace_id_of},
    producer::{Ack, Producer, RefusedReason, SendOutcome},
    topic_creator::EXTRA_BYTES,
};

static DEAD_LETTERS: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::CONSUMER_DEAD));

const CLIENT_ID: &str = "brew-dead-letters";

const ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes one consumer's dead letters.
pub struct DeadLetters {
    options: KafkaOptions,
    consumer: String,
    producer: Option<Producer>,
}

impl DeadLetters {
    /// Creates the writer. It connects when it writes the first dead letter.
    #[must_use]
    pub fn new(options: &KafkaOptions, consumer: &str) -> Self {
        // Initialise the counter to zero, so that Prometheus sees the first dead letter as an increase.
        DEAD_LETTERS.add(0, &[KeyValue::new("group", consumer.to_owned())]);
        let mut options = options.for_copies();
        options.max_message_bytes += EXTRA_BYTES;
        Self { options, consumer: consumer.to_owned(), producer: None }
    }

    /// Writes each record to its dead-letter topic, and removes the acknowledged ones from `letters`.
    ///
    /// A dead letter has the record's key, value and headers, plus headers for the reason, the time, the record's
    /// position and the consumer. An aggregate's dead letters are written in the given order. The reason is not logged,
    /// because it can quote the record.
    ///
    /// # Errors
    /// Returns [`Error::DeadLetter`] if any records remain in `letters`. The caller must then retry them. Until all are
    /// written, the caller must not commit the offset of any record that it passed in.
    pub async fn write(&mut self, letters: &mut Vec<(&Received, String)>) -> Result<(), Error> {
        self.write_once(letters).await;
        letters.first().map_or(Ok(()), |(record, _)| Err(Error::DeadLetter(record.place().to_string())))
    }

    /// Like [`Self::write`], but returns one entry for each of `letters`: its ack, or `None` if it was not written.
    pub async fn write_once(&mut self, letters: &mut Vec<(&Received, String)>) -> Vec<Option<Ack>> {
        let total = letters.len();
        if total == 0 {
            return Vec::new();
        }
        let (acks, failure) = match self.send(letters).await {
            Ok(outcome) => {
                let failure = outcome.why();
                (outcome.acks, failure)
            }
            Err(error) => (vec![None; total], Some(error.to_string())),
        };

        DEAD_LETTERS.add((total - letters.len()) as u64, &[KeyValue::new("group", self.consumer.clone())]);
        if let Some((record, _)) = letters.first() {
            let place = record.place().to_string();
            tracing::error!(place, failure, left = letters.len(), "failed to write a dead letter");
            count_retry(&self.consumer, "dead_letter");
        }
        acks
    }

    /// Sends the dead letters, and removes the acknowledged ones from `unwritten`. Fails if it cannot connect.
    async fn send(&mut self, unwritten: &mut Vec<(&Received, String)>) -> Result<SendOutcome, Error> {
        let mut producer = match self.producer.take() {
            Some(producer) => producer,
            // A consumer's memory limit has no room for a pool.
            None => Producer::connect_without_pool(&self.options, CLIENT_ID, ACK_TIMEOUT).await?,
        };
        let topics: Vec<String> =
            unwritten.iter().map(|(record, _)| topic::dead_letter(&record.topic, &self.consumer)).collect();
        let records: Vec<Record<'_>> = unwritten
            .iter()
            .zip(&topics)
            .map(|((record, reason), topic)| build_record(record, topic, reason, &self.consumer))
            .collect();
        let started = SystemTime::now();
        let outcome = producer.send(records, Instant::now() + ACK_TIMEOUT).await;

        let sender = spans::Sender::new(CLIENT_ID, self.options.first_broker());
        let mut acks = outcome.acks.iter().zip(&topics);
        unwritten.retain(|(record, _)| {
            let Some((Some(ack), topic)) = acks.next() else { return true };
            let trace_id = trace_id_of(record);
            let key = record.aggregate();
            let event_id = event_id_of(record);
            tracing::warn!(place = %record.place(), event_id, key, trace_id, "record sent to the dead-letter topic");
            record_span(record, topic, *ack, &sender, started);
            false
        });

        // Keep the producer if the broker is only slow. A new one would again send each partition's first record alone.
        let is_usable = outcome.failure.is_none()
            && outcome.refused.iter().all(|(_, reason)| matches!(reason, RefusedReason::QueueFull));
        if is_usable {
            self.producer = Some(producer);
        } else {
            producer.retire().await;
        }
        Ok(outcome)
    }
}

/// Records the sending of a dead letter as a span in the failed record's trace.
fn record_span(record: &Received, topic: &str, ack: Ack, sender: &spans::Sender, started: SystemTime) {
    let created = header::trace(|name| record.header(name));
    if !spans::sampled(&created) {
        return;
    }
    let message = spans::Message {
        topic,
        partition: Some(ack.partition),
        offset: Some(ack.offset),
        key: &String::from_utf8_lossy(&record.key),
        event_id: &event_id_of(record).unwrap_or_default(),
    };
    let event_type = record.header(header::EVENT_TYPE).or_else(|| record.header(header::CLOUDEVENTS_TYPE));
    let event_type = event_type.unwrap_or_default();
    let send = spans::Send { message, event_type, created: &created, sender, waited: None, error: None };
    spans::record_send(&send, started);
}

fn build_record<'a>(record: &'a Received, topic: &'a str, reason: &str, consumer: &str) -> Record<'a> {
    let now = OffsetDateTime::now_utc().format(&Rfc3339).unwrap_or_default();
    let reason: String = reason.chars().take(1000).collect();
    let mut copy = record.copy(topic, &record.headers);
    copy.headers = copy
        .headers
        .with(header::DEAD_REASON, reason)
        .with(header::DEAD_AT, now)
        .with(header::DEAD_ORIGIN, record.place().to_string())
        .with(header::DEAD_CONSUMER, consumer);
    copy
}
