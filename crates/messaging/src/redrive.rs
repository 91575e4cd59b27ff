//! Reads dead letters and redrives them. A redrive sends the failed records back to their original topics.
//! A renewal appends a dead letter to its own topic again.

use std::time::Duration;

use events::{Place, header, topic};
use tokio::time::Instant;

use crate::{
    Error, KafkaOptions, Producer, Received, Record, SendOutcome, received::first_place, verbatim::Omissions,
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
            let position = received.headers.iter().rposition(|(name, _)| name == wanted)?;
            received.headers[position..].rotate_left(1);
        }

        let (original, added) = received.headers.split_at(received.headers.len() - ADDED_HEADERS.len());
        let text =
            |index: usize| added.get(index).map(|(_, value)| String::from_utf8_lossy(value).into_owned());
        let (reason, at, consumer) = (text(0)?, text(1)?, text(3)?);
        let origin: Place = text(2)?.parse().ok().filter(|origin: &Place| topic::is_name(&origin.topic))?;
        let first_place = first_place(original, origin.clone());
        Some(Self { received, reason, at, consumer, origin, first_place })
    }

    /// The failed record's headers, in order and without the dead-letter headers.
    #[must_use]
    pub fn original_headers(&self) -> &[(String, Vec<u8>)] {
        &self.received.headers[..self.received.headers.len().saturating_sub(ADDED_HEADERS.len())]
    }

    /// Rebuilds the dead letter itself byte for byte, for its own partition.
    fn copy(&self, omissions: &Omissions) -> Record<'_> {
        let Received { topic, partition, key, payload, headers, .. } = &self.received;
        Record { topic, key, payload, headers: omissions.restore(headers, usize::try_from(*partition).ok()) }
    }

    /// Whether the headers name the consumer and the topic to which this record's dead-letter topic belongs.
    #[doc(hidden)]
    #[must_use]
    pub fn names_its_topic(&self) -> bool {
        topic::dead_letter(&self.origin.topic, &self.consumer) == self.received.topic
    }
}

/// A dead letter to send back.
pub struct Redrive<'a> {
    /// The dead letter.
    pub letter: &'a DeadLetter,
    /// The omissions of the dead letter's record.
    pub omissions: Option<&'a Omissions>,
    /// The source topic of the dead-letter topic. A header could name any topic.
    pub topic: &'a str,
}

impl Redrive<'_> {
    /// Rebuilds the failed record byte for byte, for its original partition. Adds a `redriven-from` header with the
    /// original position, unless the record already has a valid one.
    fn record(&self) -> Record<'_> {
        let DeadLetter { received, origin, first_place, .. } = self.letter;
        let omissions = self.omissions.cloned().unwrap_or_else(|| Omissions::assumed(received));
        let mut headers = omissions.restore(self.letter.original_headers(), origin.partition.try_into().ok());
        if first_place == origin {
            headers = headers.with(header::REDRIVEN_FROM, first_place.to_string());
        }
        Record { topic: self.topic, key: &received.key, payload: &received.payload, headers }
    }
}

/// Sends failed records back, and waits up to `timeout` for the acks. If one fails, the later records with its key are
/// not written.
pub async fn redrive_to(
    options: &KafkaOptions,
    letters: &[Redrive<'_>],
    timeout: Duration,
) -> Result<SendOutcome, Error> {
    let records: Vec<Record<'_>> = letters.iter().map(Redrive::record).collect();
    send_copies(options, records, timeout).await
}

/// Writes dead letters to their own partitions again, and waits up to `timeout` for the acks.
pub async fn renew(
    options: &KafkaOptions,
    letters: &[(&DeadLetter, &Omissions)],
    timeout: Duration,
) -> Result<SendOutcome, Error> {
    let mut records = Vec::with_capacity(letters.len());
    for (letter, omissions) in letters {
        records.push(letter.copy(omissions));
    }
    send_copies(options, records, timeout).await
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
