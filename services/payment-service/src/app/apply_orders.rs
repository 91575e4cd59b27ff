//! Applies a batch of order events to the payments. One transaction updates the inbox and the payments, and stores any
//! calls to the payment provider that are now needed. The task in `worker.rs` sends those calls later.

use std::collections::btree_map::Entry;

use events::{Envelope, Event};
use inbox::{Accepted, Arrival};
use recovery::restore::Fence;
use sea_orm::{DatabaseConnection, DatabaseTransaction};
use telemetry::spans::statements_under;

use crate::{
    Error,
    domain::Payment,
    store::{self, calls::NewCall, payments::Payments},
};

/// Applies the events in `batch` that `consumer` has not applied yet. Returns the inbox's result for each event (such
/// as new or duplicate), in batch order.
///
/// Every batch takes its locks in the same order, so two batches cannot deadlock. A batch first locks rows in the inbox
/// tables `dead_letter_waits` (the aggregates that a dead letter blocks) and `processed_outbox_ids`. It then locks the
/// payments, sorted by order id.
///
/// # Errors
/// Returns an error if a query fails or an event is invalid. The whole batch is then rolled back.
pub async fn apply_orders(
    db: &DatabaseConnection,
    consumer: &str,
    batch: &[(Arrival<'_>, &Event)],
) -> Result<Vec<Accepted>, Error> {
    let tx = Fence::Optional.begin(db).await?;
    let arrivals: Vec<Arrival<'_>> = batch.iter().map(|(arrival, _)| *arrival).collect();
    let accepted = inbox::accept(&tx, consumer, &arrivals).await?;
    let new = batch.iter().zip(&accepted).filter(|(_, accepted)| **accepted == Accepted::New);
    let events: Vec<(&Envelope, &Event)> =
        new.map(|((arrival, event), _)| (arrival.envelope, *event)).collect();
    if let Some((first, _)) = events.first() {
        statements_under(&first.trace, apply(&tx, &events)).await?;
    }
    tx.commit().await?;
    Ok(accepted)
}

/// Applies events that the inbox has accepted as new. Returns the number of provider calls that were stored for
/// sending.
pub(crate) async fn apply(tx: &DatabaseTransaction, events: &[(&Envelope, &Event)]) -> Result<usize, Error> {
    let orders = events.iter().map(|(_, event)| event.order_id()).collect();
    let before = store::payments::lock(tx, orders).await?;
    let (mut after, mut calls) = (before.clone(), Vec::new());
    for (envelope, event) in events {
        let (next, payment) = match after.entry(event.order_id()) {
            Entry::Occupied(mut known) => (known.get_mut().apply(event)?, known.into_mut()),
            Entry::Vacant(new) => {
                let Some((payment, next)) = Payment::begin(event)? else { continue };
                (next, new.insert(payment))
            }
        };
        if let Some(operation) = next.call {
            calls.push(NewCall::new(payment, operation, Some(envelope.event_id.0), &envelope.trace));
        }
    }
    store::payments::save(tx, &before, &after).await?;
    store::calls::insert(tx, &calls).await?;
    withdraw_cancelled(tx, after).await?;
    Ok(calls.len())
}

/// Deletes each cancelled order's authorization call, if the call has never been attempted. This matters after a
/// provider outage, during which many orders time out and are cancelled. Sending their calls would delay the calls of
/// open orders, and those orders could then time out too.
async fn withdraw_cancelled(tx: &DatabaseTransaction, mut before: Payments) -> Result<(), Error> {
    before.retain(|_, payment| payment.wasted().is_some());
    if before.is_empty() {
        return Ok(());
    }
    let mut after = before.clone();
    for order_id in store::calls::withdraw(tx, before.keys().map(ToString::to_string).collect()).await? {
        after.entry(order_id).and_modify(Payment::withdraw);
    }
    Ok(store::payments::save(tx, &before, &after).await?)
}
