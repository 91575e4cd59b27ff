//! Reads dead letters and redrives them. A redrive sends the failed records back to their original topics.
//! A renewal appends a dead letter to its own topic again.

use std::time::Duration;

use events::{Place, header, topic};
use tokio::time::Instant;

use crate::{
    Error, Header, KafkaOptions, Received, Record,
    producer::{Producer, SendOutcome},
    received::first_place,
};

/// A redrive adds this to `max_message_bytes`, to leave room for librdkafka's overhead per record.
const FRAMING_BYTES: usize = 2048;

/// A dead letter has the original record's headers, and these. [`DeadLetter::read`] moves them to the end.
const ADDED_HEADERS: [&str; 4] =
    [header::DEAD_REASON, header::DEAD_AT, header::DEAD_ORIGIN, header::DEAD_CONSUMER];

/// A record that was read from a dead-letter topic, with its dead-letter headers parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// The record in the dead-letter topic.
    pub received: Received,
    /// The reason why the consumer could not apply the record.
    pub reason: String,
    /// The time at which the record was dead-lettered, in RFC 3339 format.
    pub at: String,
    /// The name of the consumer that dead-lettered the record.
    pub consumer: String,
    /// The topic, partition and offset at which the consumer read the failed record.
    pub origin: Place,
    /// The position at which the failed record was first published. It differs from `origin` if the record had been
    /// redriven before.
    pub first_place: Place,
}

impl DeadLetter {
    /// Parses a record of a dead-letter topic. Returns `None` if it lacks one of Brew's dead-letter headers.
    #[must_use]
    pub fn read(mut received: Received) -> Option<Self> {
        // The original record can have headers of these names too, so the last one counts.
        for wanted in ADDED_HEADERS {
            let position = received.headers.iter().rposition(|header| header.name == wanted)?;
            received.headers[position..].rotate_left(1);
        }

        let (original, added) = received.headers.split_at(received.headers.len() - ADDED_HEADERS.len());
        let text = |index: usize| {
            added.get(index).map(|header| String::from_utf8_lossy(header.pair().1).into_owned())
        };
        let (reason, at, consumer) = (text(0)?, text(1)?, text(3)?);
        let origin: Place = text(2)?.parse().ok().filter(|origin: &Place| topic::is_name(&origin.topic))?;
        let first_place = first_place(original, origin.clone());
        Some(Self { received, reason, at, consumer, origin, first_place })
    }

    /// The failed record's headers, in order and without the dead-letter headers.
    #[must_use]
    pub fn original_headers(&self) -> &[Header] {
        &self.received.headers[..self.received.headers.len().saturating_sub(ADDED_HEADERS.len())]
    }

    /// Whether the headers name the consumer and the topic to which this record's dead-letter topic belongs.
    #[must_use]
    pub fn names_its_topic(&self) -> bool {
        topic::dead_letter(&self.origin.topic, &self.consumer) == self.received.topic
    }

    /// Rebuilds the dead letter itself byte for byte, for its own partition.
    fn copy(&self) -> Record<'_> {
        let Received { topic, partition, headers, .. } = &self.received;
        Record { partition: usize::try_from(*partition).ok(), ..self.received.copy(topic, headers) }
    }

    /// Rebuilds the failed record byte for byte, for its original partition. Adds a `redriven-from` header with the
    /// original position, unless the record already has a valid one.
    fn original<'a>(&'a self, topic: &'a str) -> Record<'a> {
        let mut record = self.received.copy(topic, self.original_headers());
        record.partition = self.origin.partition.try_into().ok();
        if self.first_place == self.origin {
            record.headers = record.headers.with(header::REDRIVEN_FROM, self.first_place.to_string());
        }
        record
    }
}

/// Sends the failed records of `letters` back to `topic`, and waits up to `timeout` for the acks. The caller names the
/// topic, because a dead letter's header could name any.
///
/// A key's records are written in the given order. If one fails, the later ones are not written. Repeating a redrive
/// after a crash creates duplicates, which the consumer's inbox skips.
///
/// # Errors
/// Returns an error if the producer cannot connect. All other failures are reported in the outcome.
pub async fn redrive(
    options: &KafkaOptions,
    topic: &str,
    letters: &[DeadLetter],
    timeout: Duration,
) -> Result<SendOutcome, Error> {
    send_copies(options, letters.iter().map(|letter| letter.original(topic)).collect(), timeout).await
}

/// Writes dead letters to their own partitions again, and waits up to `timeout` for the acks.
pub async fn renew(
    options: &KafkaOptions,
    letters: &[DeadLetter],
    timeout: Duration,
) -> Result<SendOutcome, Error> {
    send_copies(options, letters.iter().map(DeadLetter::copy).collect(), timeout).await
}

async fn send_copies(
    options: &KafkaOptions,
    records: Vec<Record<'_>>,
    timeout: Duration,
) -> Result<SendOutcome, Error> {
    let mut options = options.for_copies();
    // Raise the producer's size limit to fit the largest record. This is safe because the topics have already
    // accepted these records once.
    let largest = records.iter().map(Record::bytes).max().unwrap_or_default();
    options.max_message_bytes = options.max_message_bytes.max(largest) + FRAMING_BYTES;
    let deadline = Instant::now() + timeout;
    let mut producer = Producer::connect(&options, "brew-redrive", timeout).await?;

    let outcome = producer.send(records, deadline).await;
    producer.retire().await;
    Ok(outcome)
}
