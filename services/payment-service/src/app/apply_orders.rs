//! Applies a batch of order events to the payments: steps 3 and 4 of the transaction that `consumer.rs` links to.

use std::collections::btree_map::Entry;

use events::{Envelope, Event};
use sea_orm::DatabaseTransaction;
use shop_service::consumer::Work;

use crate::{
    Error,
    domain::{Operation, Payment},
    store::{self, calls::NewCall, payments::Payments},
};

/// Applies events that the inbox has accepted as new. Their usual work is to store a provider call.
///
/// Two batches cannot deadlock, because each locks its rows in the inbox first, and then the payments by order id.
pub(crate) async fn apply(tx: &DatabaseTransaction, events: &[(&Envelope, &Event)]) -> Result<Work, Error> {
    // 3. Change the payments.
    let orders = events.iter().map(|(_, event)| event.order_id()).collect();
    let before = store::payments::lock(tx, orders).await?;
    let mut after = before.clone();
    let mut calls = Vec::new();
    let mut working_types = Vec::new();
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
        // Few cancellations need a refund. If its success counted, the failing voids would become dead letters.
        if next.call.is_some_and(|call| call != Operation::Refund)
            || matches!(event, Event::OrderCompleted(_))
        {
            working_types.push(event.event_type());
        }
    }
    store::payments::save(tx, &before, &after).await?;

    // 4. Store the calls to the provider. `worker.rs` makes them later, and appends their results to the outbox.
    store::calls::insert(tx, &calls).await?;
    withdraw_cancelled(tx, after).await?;
    Ok(Work { stored_rows: calls.len(), working_types })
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
