//! The consumer loop. Each batch is one transaction: insert into the inbox, apply the new events, commit.

use std::sync::Arc;

use inbox::Arrival;
use messaging::{ApplyError, HeldBack, Processing};
use sea_orm::{DatabaseConnection, DatabaseTransaction, DbErr, TransactionTrait};
use telemetry::spans::statements_under;

use super::{Accepted, ConsumeMode, Consumer, Consumption, Envelope, Failure, Place, Received};
use crate::CancellationToken;

/// Applies many events in one transaction, which lets it use one statement for all of them.
#[expect(async_fn_in_trait, reason = "the loop is generic, so it is Send wherever the handler is")]
pub trait BatchHandler {
    /// The decoded payload.
    type Event;

    /// The value that [`Self::apply`] passes to [`Self::committed`]. Usually `()`.
    type Output;

    /// Whether [`Self::apply`] might return `Ok` after a failed statement. Detecting that takes one query per batch.
    const MAY_IGNORE_ERRORS: bool = true;

    /// Returns `None` to ignore a record.
    ///
    /// # Errors
    /// Returns the reason if the record can never be applied. The record then becomes a dead letter.
    fn decode(&self, envelope: &Envelope, record: &Received) -> Result<Option<Self::Event>, String>;

    /// Begins the transaction of a batch, at the database's default isolation level. A serialization failure is
    /// retried.
    ///
    /// # Errors
    /// After an error, the batch is retried.
    async fn begin(&self, db: &DatabaseConnection) -> Result<DatabaseTransaction, DbErr> {
        db.begin().await
    }

    /// Applies events that this consumer has not applied before.
    ///
    /// # Errors
    /// The transaction is rolled back. After [`Failure::dead_letter`], the batch is halved until the bad event is
    /// alone.
    async fn apply(
        &self,
        tx: &DatabaseTransaction,
        batch: Batch<'_, Self::Event>,
    ) -> Result<Self::Output, Failure>;

    /// Called after the commit, before the offsets are stored. `outcomes` includes the duplicates. `output` is
    /// `None` if no event was new.
    fn committed(&self, _output: Option<Self::Output>, _outcomes: &[Outcome<'_>]) {}
}

/// The new events of a batch.
#[non_exhaustive]
pub struct Batch<'a, E> {
    /// At least one event. The events of one aggregate are in order.
    pub events: &'a [(&'a Envelope, &'a E)],
    /// The previous attempt conflicted with another transaction. A handler may now take its locks earlier.
    pub after_conflict: bool,
}

/// The result of processing one record.
#[non_exhaustive]
pub struct Outcome<'a> {
    /// The event's ids.
    pub envelope: &'a Envelope,
    /// The record's position.
    pub place: &'a Place,
    /// Applied, skipped as a duplicate, or held behind a dead letter.
    pub accepted: &'a Accepted,
}

struct Decoded<E> {
    envelope: Envelope,
    event: E,
    place: Place,
    first_place: Place,
}

impl Consumer {
    /// Runs only the loop. Unlike [`Self::run`], it neither creates the dead letter topics nor prunes the inbox.
    ///
    /// # Errors
    /// Invalid Kafka settings, or a fatal client error.
    pub async fn consume<H: BatchHandler>(
        &self,
        handler: &H,
        mode: ConsumeMode,
        shutdown: CancellationToken,
    ) -> Result<Consumption, messaging::Error> {
        let decode = |record: &Received| {
            let envelope =
                Envelope::from_headers(record.header_pairs()).map_err(|error| error.to_string())?;
            let event = handler.decode(&envelope, record)?;
            Ok::<_, String>(event.map(|event| Decoded {
                envelope,
                event,
                place: record.place(),
                first_place: record.first_place(),
            }))
        };
        messaging::Consumer::new(&self.kafka, &self.options, self.name, mode)?
            .run(
                decode,
                |records| self.process(handler, records),
                |record| self.block_aggregate(record),
                shutdown,
            )
            .await
    }

    async fn process<H: BatchHandler>(
        &self,
        handler: &H,
        records: Vec<Arc<Option<Decoded<H::Event>>>>,
    ) -> Result<Vec<HeldBack>, ApplyError> {
        let wanted: Vec<&Decoded<H::Event>> = records.iter().flat_map(Arc::as_ref).collect();
        // Each attempt has its own spans, and the envelopes carry their context.
        let mut envelopes: Vec<Envelope> = wanted.iter().map(|one| one.envelope.clone()).collect();
        let processing =
            Processing::of(self.name, envelopes.iter_mut().zip(wanted.iter().map(|one| &one.place)));
        let mut output = None;
        let attempts = async {
            let accepted;
            (accepted, output) = match self.transact(handler, &wanted, &envelopes, false).await {
                Err(Failure(ApplyError::Conflict(_))) => {
                    self.transact(handler, &wanted, &envelopes, true).await?
                }
                first => first?,
            };
            Ok::<_, Failure>(accepted)
        };
        let accepted = processing.run(attempts, Accepted::is_new).await?;

        let outcomes = wanted.iter().zip(&accepted).map(|(one, accepted)| Outcome {
            envelope: &one.envelope,
            place: &one.place,
            accepted,
        });
        handler.committed(output, &outcomes.collect::<Vec<_>>());
        let mut accepted = accepted.iter();
        Ok(HeldBack::of(
            records
                .iter()
                .map(|record| Option::as_ref(record).and_then(|_| accepted.next()?.blocked_reason())),
        ))
    }

    async fn transact<H: BatchHandler>(
        &self,
        handler: &H,
        records: &[&Decoded<H::Event>],
        envelopes: &[Envelope],
        after_conflict: bool,
    ) -> Result<(Vec<Accepted>, Option<H::Output>), Failure> {
        let waits = self.options.dead_letter_aggregates_wait;
        let arrivals: Vec<_> =
            records.iter().map(|one| Arrival::new(&one.envelope, &one.first_place, waits)).collect();

        let tx = handler.begin(&self.db).await?;
        let accepted = inbox::accept(&tx, self.name, &arrivals).await?;
        let events: Vec<_> = (0..records.len())
            .filter(|at| accepted[*at] == Accepted::New)
            .map(|at| (&envelopes[at], &records[at].event))
            .collect();
        let mut output = None;
        if let Some((first, _)) = events.first() {
            output = Some(
                statements_under(&first.trace, handler.apply(&tx, Batch { events: &events, after_conflict }))
                    .await?,
            );
            if H::MAY_IGNORE_ERRORS {
                // Postgres answers the commit of a failed transaction with a rollback, and no error.
                sea_orm::ConnectionTrait::execute_unprepared(&tx, "select").await?;
            }
        }
        tx.commit().await?;
        Ok((accepted, output))
    }

    /// Records a dead letter in the inbox, so that later events of its aggregate are held.
    async fn block_aggregate(&self, record: Received) -> Result<(), ApplyError> {
        let noted = inbox::record_dead_letter(
            &self.db,
            self.name,
            record.aggregate(),
            &record.first_place(),
            record.outbox_id(),
        )
        .await;
        noted.map_err(|error| Failure::from(error).0)
    }
}
