//! Reads dead letters and redrives them. A redrive sends the failed records back to their original topics.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use events::{Place, header};
use tokio::time::Instant;

use crate::{
    Error, Headers, KafkaOptions, Producer, Received, Record, SendOutcome, read_all, received::first_place,
};

/// A redrive adds this to `max_message_bytes`, to leave room for librdkafka's overhead per record.
const FRAMING_BYTES: usize = 2048;

/// A dead letter has the original record's headers, followed by these headers in this order.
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
    /// Parses a record of a dead-letter topic. Returns `None` if it lacks Brew's dead-letter headers.
    #[must_use]
    pub fn read(received: Received) -> Option<Self> {
        let (original, added) =
            received.headers.split_at_checked(received.headers.len().checked_sub(ADDED_HEADERS.len())?)?;
        if !added.iter().map(|(name, _)| name.as_str()).eq(ADDED_HEADERS) {
            return None;
        }
        let text =
            |index: usize| added.get(index).map(|(_, value)| String::from_utf8_lossy(value).into_owned());
        let (reason, at, consumer) = (text(0)?, text(1)?, text(3)?);
        let origin: Place = text(2)?.parse().ok()?;
        let first_place = first_place(original, origin.clone());
        Some(Self { received, reason, at, consumer, origin, first_place })
    }

    /// The failed record's headers, in order and without the dead-letter headers.
    #[must_use]
    pub fn original_headers(&self) -> &[(String, Vec<u8>)] {
        &self.received.headers[..self.received.headers.len().saturating_sub(ADDED_HEADERS.len())]
    }

    /// Rebuilds the failed record byte for byte, addressed to its original topic. Adds a `redriven-from` header with
    /// the original position, unless the record already has one.
    fn original(&self) -> Record<'_> {
        let original = self.original_headers();
        let mut headers: Headers = original.iter().map(|(name, value)| (name.as_str(), value)).collect();
        if !original.iter().any(|(name, _)| name == header::REDRIVEN_FROM) {
            headers = headers.with(header::REDRIVEN_FROM, self.first_place.to_string());
        }
        let (key, payload) = (&self.received.key, &self.received.payload);
        Record { topic: &self.origin.topic, key, payload, headers }
    }
}

/// Reads the dead letters in `topic` that have not been redriven or discarded. They are sorted by the position at which
/// each failed record was first published.
///
/// If a record has several dead letters, only the latest counts. Each earlier one is either a duplicate or has already
/// been redriven (and the record failed again). `settled` lists the dead letters that were already redriven or
/// discarded. Each entry holds two positions: the dead letter's position in `topic`, and its
/// [`origin`](DeadLetter::origin).
///
/// # Errors
/// Returns the errors of [`read_all`].
pub async fn dead_letters(
    options: &KafkaOptions,
    topic: &str,
    settled: &BTreeSet<(Place, Place)>,
    timeout: Duration,
) -> Result<Vec<DeadLetter>, Error> {
    let letters = dead_letters_with_attempts(options, topic, settled, timeout).await?;
    Ok(letters.into_iter().map(|(letter, _)| letter).collect())
}

/// Returns the same as [`dead_letters`], and with each dead letter the number of times that its record has failed:
/// once, and once more for each redrive.
///
/// # Errors
/// Returns the errors of [`read_all`].
pub async fn dead_letters_with_attempts(
    options: &KafkaOptions,
    topic: &str,
    settled: &BTreeSet<(Place, Place)>,
    timeout: Duration,
) -> Result<Vec<(DeadLetter, usize)>, Error> {
    let mut latest: BTreeMap<Place, (DeadLetter, usize)> = BTreeMap::new();
    for received in read_all(options, topic, timeout).await? {
        let place = received.place();
        let Some(letter) = DeadLetter::read(received) else {
            tracing::warn!(%place, "skipping a record that is not a Brew dead letter");
            continue;
        };
        // A dead letter with the same origin as the previous one is a duplicate, not another attempt.
        let attempts = latest
            .get(&letter.first_place)
            .map_or(1, |(previous, attempts)| attempts + usize::from(previous.origin != letter.origin));
        latest.insert(letter.first_place.clone(), (letter, attempts));
    }
    let is_open = |letter: &DeadLetter| !settled.contains(&(letter.received.place(), letter.origin.clone()));
    Ok(latest.into_values().filter(|(letter, _)| is_open(letter)).collect())
}

/// Sends the failed records of `letters` to their original topics, and waits up to `timeout` for the acks.
///
/// An aggregate's records are written in the given order. If one fails, the aggregate's later records are not written.
/// Repeating a redrive after a crash creates duplicates, which the consumer's inbox skips.
///
/// # Errors
/// Returns an error if the producer cannot connect. All other failures are reported in the outcome.
pub async fn redrive(
    options: &KafkaOptions,
    letters: &[&DeadLetter],
    timeout: Duration,
) -> Result<SendOutcome, Error> {
    let mut options = options.clone();
    let records: Vec<Record<'_>> = letters.iter().map(|letter| letter.original()).collect();
    // Raise the producer's size limit to fit the largest record. This is safe because the original topics have already
    // accepted these records once.
    let largest = records.iter().map(Record::bytes).max().unwrap_or_default();
    options.max_message_bytes = options.max_message_bytes.max(largest) + FRAMING_BYTES;
    let deadline = Instant::now() + timeout;
    let mut producer = Producer::connect(&options, "brew-redrive", timeout).await?;

    let outcome = producer.send(records, deadline).await;
    producer.retire().await;
    Ok(outcome)
}
