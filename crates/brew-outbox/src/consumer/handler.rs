//! The trait of a consumer's handler, and the types of its arguments.

use std::sync::OnceLock;

use events::{Envelope, Place};
use inbox::Accepted;
use messaging::Received;
use sea_orm::{DatabaseConnection, DatabaseTransaction, DbErr, TransactionTrait};

use super::failure::Failure;

/// A handler that applies a whole batch of events in one transaction, so it can use one statement for all of them.
#[expect(async_fn_in_trait, reason = "the loop is generic, so it is Send wherever the handler is")]
pub trait BatchHandler {
    /// The decoded payload.
    type Event;

    /// The value that [`Self::apply`] passes to [`Self::committed`]. Usually `()`.
    type Output;

    /// Whether [`Self::apply`] might ignore a failed SQL statement and return `Ok`. If true, the consumer runs one
    /// extra query per batch to detect that the transaction was aborted.
    const MAY_IGNORE_ERRORS: bool = true;

    /// Decodes a record's payload. Returns `None` if the consumer should ignore the record.
    ///
    /// # Errors
    /// If the record can never be applied, returns an error that gives the reason. The record then becomes a dead
    /// letter.
    fn decode(&self, envelope: &Envelope, record: &Received) -> Result<Option<Self::Event>, String>;

    /// Begins the transaction of a batch, at the database's default isolation level. If the transaction later has a
    /// serialization failure, the batch is retried.
    ///
    /// # Errors
    /// Returns an error if the transaction cannot start. The consumer then retries the batch.
    async fn begin(&self, db: &DatabaseConnection) -> Result<DatabaseTransaction, DbErr> {
        db.begin().await
    }

    /// Applies events that this consumer has not applied before.
    ///
    /// # Errors
    /// After any error, the transaction is rolled back. After [`Failure::dead_letter`], the consumer splits the batch
    /// in half and retries, until it has isolated the event that fails.
    async fn apply(
        &self,
        tx: &DatabaseTransaction,
        batch: Batch<'_, Self::Event>,
    ) -> Result<Self::Output, Failure>;

    /// Called after the transaction has committed, and before the Kafka offsets are stored. `outcomes` covers
    /// duplicates as well as new events. `output` is the result of [`Self::apply`], or `None` if no event was new.
    fn committed(&self, _output: Option<Self::Output>, _outcomes: &[Outcome<'_>]) {}
}

/// The new events of a batch.
#[non_exhaustive]
pub struct Batch<'a, E> {
    /// The events with their envelopes. There is at least one, and the events of each aggregate are in order.
    pub events: &'a [(&'a Envelope, &'a E)],
    /// Whether the previous attempt at this batch conflicted with another transaction. If so, a handler that normally
    /// reads rows without locking them can lock them first, to avoid a second conflict.
    pub after_conflict: bool,
    pub(super) working_types: &'a OnceLock<Vec<&'static str>>,
}

impl<E> Batch<'_, E> {
    /// Names the event types whose usual work this batch has done. By default, every success shows that its type works.
    pub fn set_working_types(&self, event_types: Vec<&'static str>) {
        self.working_types.get_or_init(|| event_types);
    }
}

/// The result of processing one record.
#[non_exhaustive]
pub struct Outcome<'a> {
    /// The event's ids, type and aggregate.
    pub envelope: &'a Envelope,
    /// The record's topic, partition and offset.
    pub place: &'a Place,
    /// Whether the event was applied, skipped as a duplicate, or blocked by an earlier dead letter of its aggregate.
    pub accepted: &'a Accepted,
}

pub(super) struct Decoded<E> {
    pub(super) envelope: Envelope,
    pub(super) event: E,
    pub(super) place: Place,
    pub(super) first_place: Place,
    pub(super) redriven_from: Option<Place>,
    pub(super) partition_count: i32,
}
