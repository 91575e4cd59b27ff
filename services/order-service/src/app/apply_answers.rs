//! Applies a batch of stock and payment events to their orders. The inbox, the orders, their history and the outbox
//! change in one transaction.

use events::{Envelope, Event};
use inbox::{Accepted, Arrival};
use recovery::restore::Fence;
use runtime::seeded::{Bug, seeded};
use sea_orm::{DatabaseConnection, DatabaseTransaction};
use telemetry::spans::statements_under;

use crate::{
    Error,
    app::transitions::{Transitions, save_transitions},
    domain::Input,
    store,
};

/// Applies the events in `batch` that `consumer` has not applied yet. Appends the resulting order events to the outbox,
/// to be published to `topic`. Returns the inbox's result for each event (such as new or duplicate), in batch order.
///
/// Two batches cannot deadlock, because every batch takes its locks in the same sequence. It first locks rows in the
/// inbox tables `dead_letter_waits` and `processed_outbox_ids`, and then locks the orders, sorted by id.
///
/// # Errors
/// Returns an error if a query fails, if an event names an unknown order, or if a payment's amount differs from the
/// order's total. The whole batch is then rolled back.
pub async fn apply_answers(
    db: &DatabaseConnection,
    consumer: &str,
    topic: &str,
    batch: &[(Arrival<'_>, &Event)],
) -> Result<Vec<Accepted>, Error> {
    let tx = Fence::Optional.begin(db).await?;
    let arrivals: Vec<Arrival<'_>> = batch.iter().map(|(arrival, _)| *arrival).collect();
    let accepted = inbox::accept(&tx, consumer, &arrivals).await?;
    let new = batch.iter().zip(&accepted).filter(|(_, accepted)| **accepted == Accepted::New);
    let events: Vec<(&Envelope, &Event)> =
        new.map(|((arrival, event), _)| (arrival.envelope, *event)).collect();
    if let Some((first, _)) = events.first() {
        statements_under(&first.trace, apply(&tx, topic, &events)).await?;
    }
    tx.commit().await?;
    Ok(accepted)
}

/// Applies events that the inbox has accepted as new. Returns the number of order events appended to the outbox.
pub(crate) async fn apply(
    tx: &DatabaseTransaction,
    topic: &str,
    events: &[(&Envelope, &Event)],
) -> Result<usize, Error> {
    let orders = events.iter().map(|(_, event)| event.order_id()).collect();
    let before = store::sagas::lock(tx, orders).await?;
    let mut after = before.clone();
    let mut transitions = Vec::new();
    for (envelope, event) in events {
        if seeded(Bug::IgnoresCapture) && matches!(event, Event::PaymentCaptured(_)) {
            continue;
        }
        let order_id = event.order_id();
        let locked = after.get_mut(&order_id).ok_or_else(|| Error::NoOrder(order_id.to_string()))?;
        let steps = locked.saga.apply(Input::Answer(event))?;
        transitions.push(Transitions {
            order_id,
            steps,
            cause: envelope.event_type.clone(),
            event_id: Some(envelope.event_id.0),
            trace: envelope.trace.clone(),
        });
    }
    save_transitions(tx, topic, &before, &after, &transitions).await?;
    Ok(transitions.iter().map(|one| one.steps.len()).sum())
}
