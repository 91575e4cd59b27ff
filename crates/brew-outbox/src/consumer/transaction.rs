//! The transaction in which every Rust consumer, including each of the shop's services, applies a batch of events.

use std::sync::OnceLock;

use events::Envelope;
use inbox::{Accepted, Arrival};
use messaging::{Offsets, consumer::Step};
use sea_orm::ConnectionTrait;
use telemetry::spans::statements_under;

use super::{
    Consumer,
    failure::Failure,
    handler::{Batch, BatchHandler, Decoded},
    isolation::LockTimeout,
};

#[derive(Clone, Copy)]
pub(super) struct Attempt {
    pub(super) lock_timeout: Option<LockTimeout>,
    pub(super) after_conflict: bool,
}

pub(super) struct Committed<O> {
    pub(super) accepted: Vec<Accepted>,
    /// `None` if no event was new.
    pub(super) output: Option<O>,
    pub(super) working_types: Option<Vec<&'static str>>,
}

pub(super) enum Transacted<O> {
    Committed(Committed<O>),
    /// The database has lost earlier commits, as in a restore, and holds these offsets. Nothing was committed.
    Behind(Offsets),
}

impl Consumer {
    /// The caller commits the Kafka offsets afterwards. A crash in between repeats the batch, and step 2 skips it.
    pub(super) async fn transact<H: BatchHandler>(
        &self,
        handler: &H,
        records: &[&Decoded<H::Event>],
        envelopes: &[Envelope],
        steps: &[Step],
        Attempt { lock_timeout, after_conflict }: Attempt,
    ) -> Result<Transacted<H::Output>, Failure> {
        // 1. Begin, and store the batch's offsets.
        let tx = handler.begin(&self.db).await.map_err(Failure::of_own_statement)?;
        if let Some(offsets) = self.take_steps(&tx, steps).await.map_err(Failure::of_own_statement)? {
            return Ok(Transacted::Behind(offsets));
        }

        // 2. Insert the events' ids into the inbox. crates/inbox/src/accept.rs runs accept.sql and its ON CONFLICT.
        let waits = self.options.dead_letter_aggregates_wait;
        let arrivals = records.iter().map(|one| Arrival {
            redriven_from: one.redriven_from.as_ref(),
            partition_count: one.partition_count,
            ..Arrival::new(&one.envelope, &one.first_place, waits)
        });
        let accepted = inbox::accept(&tx, self.name, self.identity, &Vec::from_iter(arrivals)).await?;
        let new = (0..records.len()).filter(|at| accepted[*at] == Accepted::New);
        let events = Vec::from_iter(new.map(|at| (&envelopes[at], &records[at].event)));

        // 3. Make the business change, for the new events only.
        // 4. Append to the outbox, or store a provider call in payment-service. The handler takes both steps.
        let mut output = None;
        let working_types = OnceLock::new();
        if let Some((first, _)) = events.first() {
            if let Some(timeout) = lock_timeout {
                tx.execute_unprepared(timeout.sql()).await.map_err(Failure::of_own_statement)?;
            }
            let batch = Batch { events: &events, after_conflict, working_types: &working_types };
            output = Some(statements_under(&first.trace, handler.apply(&tx, batch)).await?);
            if H::MAY_IGNORE_ERRORS {
                // This fails in an aborted transaction, whose commit Postgres would silently turn into a rollback.
                tx.execute_unprepared("select").await?;
            }
        }

        // 5. Commit all of it, or nothing. A deferred trigger raises its error here.
        let convert = if events.is_empty() { Failure::of_own_statement } else { Failure::from };
        tx.commit().await.map_err(convert)?;
        Ok(Transacted::Committed(Committed { accepted, output, working_types: working_types.into_inner() }))
    }
}
