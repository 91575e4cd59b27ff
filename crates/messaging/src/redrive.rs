//! Dead letters read back, and put again to where they came from.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use events::{Place, header};
use tokio::time::Instant;

use crate::{
    Error, Headers, KafkaOptions, Producer, Received, Record, SendOutcome, read_all, received::first_place,
};

/// Room for the framing that the client adds to a record.
const EXTRA_BYTES: usize = 2048;

/// The headers that a dead letter has behind those of its original, in order.
const ADDED: [&str; 4] = [header::DEAD_REASON, header::DEAD_AT, header::DEAD_ORIGIN, header::DEAD_CONSUMER];

/// A dead letter, as it stands in its topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Letter {
    /// The whole record.
    pub received: Received,
    /// Why it was given up.
    pub reason: String,
    /// When, in RFC 3339.
    pub at: String,
    /// Who gave it up.
    pub consumer: String,
    /// Where the record stood that was given up.
    pub origin: Place,
    /// Where that record first stood: elsewhere, if it had been put back before.
    pub first_place: Place,
}

impl Letter {
    /// Reads a record of a dead letter topic; none if it is no dead letter of Brew's.
    #[must_use]
    pub fn read(received: Received) -> Option<Self> {
        let (original, added) =
            received.headers.split_at_checked(received.headers.len().checked_sub(ADDED.len())?)?;
        if !added.iter().map(|(name, _)| name.as_str()).eq(ADDED) {
            return None;
        }
        let text = |at: usize| added.get(at).map(|(_, value)| String::from_utf8_lossy(value).into_owned());
        let (reason, at, consumer) = (text(0)?, text(1)?, text(3)?);
        let origin: Place = text(2)?.parse().ok()?;
        let first_place = first_place(original, origin.clone());
        Some(Self { received, reason, at, consumer, origin, first_place })
    }

    /// The headers of the record that was given up, in order.
    #[must_use]
    pub fn original_headers(&self) -> &[(String, Vec<u8>)] {
        &self.received.headers[..self.received.headers.len().saturating_sub(ADDED.len())]
    }

    /// The record that was given up, byte for byte, for the topic that it came from. One header is added: where it
    /// first stood.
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

/// The dead letters of `topic` that are still to be dealt with, in the order in which their records first stood. Of
/// several about one record the last counts: the others are copies of it, or it was put back and given up again.
/// `settled` are those that were dealt with, by where the letter stands and what it was of.
///
/// # Errors
/// Those of [`read_all`].
pub async fn dead_letters(
    options: &KafkaOptions,
    topic: &str,
    settled: &BTreeSet<(Place, Place)>,
    timeout: Duration,
) -> Result<Vec<Letter>, Error> {
    let mut last: BTreeMap<Place, Letter> = BTreeMap::new();
    for received in read_all(options, topic, timeout).await? {
        let place = received.place();
        match Letter::read(received) {
            Some(letter) => drop(last.insert(letter.first_place.clone(), letter)),
            None => tracing::warn!(%place, "skipping a record that is not a Brew dead letter"),
        }
    }
    let open = |letter: &Letter| !settled.contains(&(letter.received.place(), letter.origin.clone()));
    Ok(last.into_values().filter(open).collect())
}

/// Puts the records of `letters` again to the topics that they came from, in the order given, and waits for their acks
/// until `timeout`. Those of one aggregate are written in that order, or not at all from the first that fails on.
/// Sent again after a crash they are copies, which the consumer's inbox knows.
///
/// # Errors
/// The broker is away; what else fails is in the outcome.
pub async fn redrive(
    options: &KafkaOptions,
    letters: &[&Letter],
    timeout: Duration,
) -> Result<SendOutcome, Error> {
    let mut options = options.clone();
    let records: Vec<Record<'_>> = letters.iter().map(|letter| letter.original()).collect();
    // The topic has accepted these records before, so only the broker's own size limit applies.
    let largest = records.iter().map(Record::bytes).max().unwrap_or_default();
    options.max_message_bytes = options.max_message_bytes.max(largest) + EXTRA_BYTES;
    let deadline = Instant::now() + timeout;
    let mut producer = Producer::connect(&options, "brew-redrive", timeout).await?;

    let outcome = producer.send(records, deadline).await;
    producer.retire().await;
    Ok(outcome)
}
