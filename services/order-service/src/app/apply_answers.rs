//! Applies a batch of stock and payment events: steps 3 and 4 of the transaction that `consumer.rs` links to.

use events::{Envelope, Event};
use runtime::seeded::{Bug, seeded};
use sea_orm::DatabaseTransaction;
use shop_service::consumer::Work;

use crate::{
    Error,
    app::transitions::{Transitions, save_transitions},
    domain::{Input, OrderStatus, Step},
    store,
};

/// Applies events that the inbox has accepted as new. Their usual work is to move an order.
/// Fails if an event names an unknown order, or if a payment's amount differs from the order's total.
///
/// Two batches cannot deadlock, because each locks its rows in the inbox first, and then the orders by id.
pub(crate) async fn apply(
    tx: &DatabaseTransaction,
    topic: &str,
    events: &[(&Envelope, &Event)],
) -> Result<Work, Error> {
    // 3. Move the orders.
    let orders = events.iter().map(|(_, event)| event.order_id()).collect();
    let before = store::sagas::lock(tx, orders).await?;
    let mut after = before.clone();
    let mut transitions = Vec::new();
    let mut working_types = Vec::new();
    for (envelope, event) in events {
        // Only tests switch this bug on.
        if seeded(Bug::IgnoresCapture) && matches!(event, Event::PaymentCaptured(_)) {
            continue;
        }
        let order_id = event.order_id();
        let locked = after.get_mut(&order_id).ok_or_else(|| Error::NoOrder(order_id.to_string()))?;
        let steps = locked.saga.apply(Input::Answer(event))?;
        working_types.extend(types_that_worked(event, &steps));
        transitions.push(Transitions {
            order_id,
            steps,
            cause: envelope.event_type.clone(),
            event_id: Some(envelope.event_id.0),
            trace: envelope.trace.clone(),
        });
    }

    // 4. Save them, and append their events to the outbox.
    save_transitions(tx, topic, &before, &after, &transitions).await?;
    if before.values().zip(after.values()).any(|(old, new)| new.saga.rounds() > old.saga.rounds()) {
        store::pipeline::record_second_answer(tx).await?;
    }
    Ok(Work { stored_rows: transitions.iter().map(|one| one.steps.len()).sum(), working_types })
}

/// A move counts for both answers that it needed. An answer that never moves an order counts by itself.
fn types_that_worked(answer: &Event, steps: &[Step]) -> Vec<&'static str> {
    if matches!(answer, Event::StockReleased(_) | Event::PaymentVoided(_) | Event::PaymentRefunded(_)) {
        return vec![answer.event_type()];
    }
    let needed = |step: &Step| match step.to {
        OrderStatus::Confirmed => vec!["stock.reserved", "payment.authorized"],
        OrderStatus::Completed => vec!["stock.committed", "payment.captured"],
        OrderStatus::Pending | OrderStatus::Cancelled => vec![answer.event_type()],
    };
    steps.iter().flat_map(needed).collect()
}
