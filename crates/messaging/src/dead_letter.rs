//! Dead letters: records that a consumer cannot read or apply, kept with the reason.

use std::{
    sync::LazyLock,
    time::{Duration, SystemTime},
};

use events::{header, topic};
use opentelemetry::{KeyValue, metrics::Counter};
use telemetry::{catalogue, metrics, spans};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::time::Instant;

use crate::{Ack, Error, Headers, KafkaOptions, Producer, Received, Record, processing::tried_again};

/// Room for the reason beside a record that is itself as large as can be; dead letter topics are declared with it.
pub(crate) const EXTRA_BYTES: usize = 64 * 1024;

static DEAD: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::CONSUMER_DEAD));

const CLIENT_ID: &str = "brew-dead-letters";

const ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes one consumer's dead letters.
pub struct DeadLetters {
    options: KafkaOptions,
    consumer: String,
    producer: Option<Producer>,
}

impl DeadLetters {
    /// Connects at the first dead letter.
    #[must_use]
    pub fn new(options: &KafkaOptions, consumer: &str) -> Self {
        // There from the start, so that the first letter is seen to be one more.
        DEAD.add(0, &[KeyValue::new("group", consumer.to_owned())]);
        let mut options = options.clone();
        options.max_message_bytes += EXTRA_BYTES;
        Self { options, consumer: consumer.to_owned(), producer: None }
    }

    /// Writes records to their dead letter topics, each with its reason: same key, value and headers, plus why, when,
    /// whence and who. What the broker has leaves `letters`. Of one aggregate they are written in the order given.
    ///
    /// # Errors
    /// [`Error::DeadLetter`] when some are left: none of all must then be committed before they are written, too.
    pub async fn write(&mut self, letters: &mut Vec<(&Received, String)>) -> Result<(), Error> {
        let all = letters.len();
        let failure = self.try_write(letters).await;
        DEAD.add((all - letters.len()) as u64, &[KeyValue::new("group", self.consumer.clone())]);
        let Some((record, reason)) = letters.first() else { return Ok(()) };
        let (place, failure) = (record.place().to_string(), failure.unwrap_or_default());
        tracing::error!(place, reason, failure, left = letters.len(), "failed to write a dead letter");
        tried_again(&self.consumer, "dead_letter");
        Err(Error::DeadLetter(place))
    }

    /// Takes out of `left` what the broker has; returns why there is a rest.
    async fn try_write(&mut self, left: &mut Vec<(&Received, String)>) -> Option<String> {
        if left.is_empty() {
            return None;
        }
        let mut producer = match self.producer.take() {
            Some(producer) => producer,
            None => match Producer::connect(&self.options, CLIENT_ID, ACK_TIMEOUT).await {
                Ok(producer) => producer,
                Err(error) => return Some(error.to_string()),
            },
        };
        let topics: Vec<String> =
            left.iter().map(|(record, _)| topic::dead_letter(&record.topic, &self.consumer)).collect();
        let letters: Vec<Record<'_>> = left
            .iter()
            .zip(&topics)
            .map(|((record, reason), topic)| letter(record, topic, reason, &self.consumer))
            .collect();
        let began = SystemTime::now();
        let sent = producer.send(letters, Instant::now() + ACK_TIMEOUT).await;
        let sender = spans::Sender::new(CLIENT_ID, self.options.first_broker());
        let mut acks = sent.acks.iter().zip(&topics);
        left.retain(|(record, reason)| {
            let Some((Some(ack), topic)) = acks.next() else { return true };
            tracing::warn!(place = %record.place(), reason, "record sent to the dead-letter topic");
            tell(record, topic, *ack, &sender, began);
            false
        });
        if left.is_empty() && sent.failure.is_none() {
            self.producer = Some(producer);
            return None;
        }
        producer.retire().await;
        sent.why()
    }
}

/// The letter is a span in the trace of what became one.
fn tell(record: &Received, topic: &str, ack: Ack, sender: &spans::Sender, began: SystemTime) {
    let created = header::trace(|name| record.header(name));
    if !spans::sampled(&created) {
        return;
    }
    let message = spans::Message {
        topic,
        partition: Some(ack.partition),
        offset: Some(ack.offset),
        key: &String::from_utf8_lossy(&record.key),
        event_id: record.header(header::EVENT_ID).unwrap_or_default(),
    };
    let send = spans::Send { message, created: &created, sender, waited: None, error: None };
    spans::send(&send, began);
}

fn letter<'a>(record: &'a Received, topic: &'a str, reason: &str, consumer: &'a str) -> Record<'a> {
    let now = OffsetDateTime::now_utc().format(&Rfc3339).unwrap_or_default();
    let reason: String = reason.chars().take(1000).collect();
    let headers = record
        .header_pairs()
        .collect::<Headers>()
        .with(header::DEAD_REASON, reason)
        .with(header::DEAD_AT, now)
        .with(header::DEAD_ORIGIN, record.place().to_string())
        .with(header::DEAD_CONSUMER, consumer);
    Record { topic, key: &record.key, payload: &record.payload, headers }
}
