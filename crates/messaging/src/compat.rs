//! Public items that are kept for compatibility with earlier releases: the [`Delivery`] type of Brew's example shop,
//! and deprecated aliases of renamed items. The rest of this crate does not use them.
//!
//! This is the only module of the crate that depends on the shop's event types. `Delivery` is not deprecated, because
//! public functions of the shop's services have it in their signatures.

use std::{collections::BTreeMap, sync::Arc};

use events::{DecodeError, Envelope, Event, Place};
use tokio::time::Instant;

use crate::{Processing, Producer, Received, Record, RefusedReason, SendOutcome, Tally};

#[doc(hidden)]
#[deprecated(note = "use `PartitionChunk`")]
pub use crate::reader::PartitionChunk as Piece;
#[doc(hidden)]
#[deprecated(note = "use `DeadLetter`")]
pub use crate::redrive::DeadLetter as Letter;
#[doc(hidden)]
#[deprecated(note = "use `retention_fetcher`")]
pub use crate::retention::retention_fetcher as retention_asker;

/// One of the shop's events, decoded from a Kafka record.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// The event's metadata, from the record's headers.
    pub envelope: Envelope,
    /// The decoded payload.
    pub event: Event,
    /// The record's position in Kafka.
    pub place: Place,
    /// The position at which the record was first published. It differs from `place` if the record was redriven from a
    /// dead-letter topic.
    pub first_place: Place,
}

impl Delivery {
    /// Decodes a record's headers and payload.
    ///
    /// # Errors
    /// Returns an error if the record is not a valid event of the shop. Decoding it again would fail in the same way.
    pub fn decode(record: &Received) -> Result<Self, DecodeError> {
        let envelope = Envelope::from_headers(record.header_pairs())?;
        let event = Self::event_of(&envelope, record)?;
        Ok(Self { envelope, event, place: record.place(), first_place: record.first_place() })
    }

    /// Decodes the payload of `record`. `envelope` must have been read from the same record's headers.
    ///
    /// # Errors
    /// Returns an error if the record's key is not the envelope's aggregate id, or if the payload is invalid.
    pub fn event_of(envelope: &Envelope, record: &Received) -> Result<Event, DecodeError> {
        if record.key != envelope.aggregate_id.as_bytes() {
            return Err(DecodeError::AggregateMismatch);
        }
        envelope.decode(&record.payload)
    }
}

impl Tally {
    /// Calls [`Self::count`] for each event of an applied batch. `new` has one entry per event: true if it was applied,
    /// false if it was a duplicate, and `None` if an earlier dead letter blocks its aggregate.
    pub fn applied(&self, batch: &[Arc<Delivery>], new: impl IntoIterator<Item = Option<bool>>, print: bool) {
        for (delivery, new) in batch.iter().zip(new) {
            self.count(&delivery.envelope, &delivery.place, new, print);
        }
    }
}

impl Processing {
    /// Starts timing an attempt to apply a batch of the shop's events, and starts a span for each event if spans are
    /// exported. See [`Self::of`] for the effect on the events' trace context.
    #[must_use]
    pub fn begin(group: &'static str, batch: &mut [Arc<Delivery>]) -> Self {
        Self::of(group, batch.iter_mut().map(Arc::make_mut).map(|one| (&mut one.envelope, &one.place)))
    }
}

impl Producer {
    #[doc(hidden)]
    #[deprecated(note = "use `poll_events`")]
    pub fn tend(&self) {
        self.poll_events();
    }

    #[doc(hidden)]
    #[deprecated(note = "use `send_except`")]
    pub async fn send_but(
        &mut self,
        faults: BTreeMap<usize, RefusedReason>,
        records: Vec<Record<'_>>,
        deadline: Instant,
    ) -> SendOutcome {
        self.send_except(faults, records, deadline).await
    }
}
