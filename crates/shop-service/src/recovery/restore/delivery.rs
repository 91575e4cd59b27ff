//! A record that the restore check has read.

use events::{DecodeError, Envelope, Event, Place};
use messaging::Received;

/// One of the shop's events, decoded from a Kafka record.
pub struct Delivery {
    /// The event's metadata, from the record's headers.
    pub envelope: Envelope,
    /// The decoded payload.
    pub event: Event,
    /// The record's position in Kafka.
    pub(super) place: Place,
    /// The position at which the record was first published. It differs from `place` if the record was redriven from a
    /// dead-letter topic.
    pub(super) first_place: Place,
}

impl Delivery {
    /// Fails if the record is not a valid event of the shop. Decoding it again would fail in the same way.
    pub(super) fn decode(record: &Received) -> Result<Self, DecodeError> {
        let envelope = Envelope::from_headers(record.header_pairs())?;
        let event = envelope.decode_record(&record.key, &record.payload)?;
        Ok(Self { envelope, event, place: record.place(), first_place: record.first_place() })
    }
}
