//! Applies a batch of events of orders to the stock: inbox, reservations, stock and outbox in one transaction.

use std::collections::BTreeSet;

use events::{Envelope, Event, Sku};
use inbox::{Accepted, Arrival};
use outbox::NewEvent;
use recovery::restore::Fence;
use runtime::seeded::{Bug, seeded};
use sea_orm::{DatabaseConnection, DatabaseTransaction};
use telemetry::spans::statements_under;

use crate::{
    Error,
    domain::{Decision, Reservation, decide},
    store,
};

/// Applies those of `batch` that `consumer` has not applied before, and appends an answer to each for `topic`.
/// Returns, position by position, what became of the event.
///
/// Locks in one order: letters that are waited behind, processed ids, orders by id, those that are known before the
/// new, stock by sku; so two batches do not wait in a circle. Of two that begin with one order at the same time one has
/// to come again; so it is where they do wait, since one has the stock from the beginning.
///
/// # Errors
/// The database's, an event that cannot be, or [`Error::Overtaken`]; nothing of the batch has any effect then.
pub async fn apply_orders(
    db: &DatabaseConnection,
    consumer: &str,
    topic: &str,
    batch: &[(Arrival<'_>, &Event)],
) -> Result<Vec<Accepted>, Error> {
    if let Some(accepted) = apply_once(db, consumer, topic, batch, false).await? {
        return Ok(accepted);
    }
    tracing::debug!("stock changed concurrently; retrying the batch with the stock locked first");
    apply_once(db, consumer, topic, batch, true).await?.ok_or(Error::Overtaken)
}

/// None: others have changed the stock so that something else would be right; never if it is `held` from the first
/// look on.
async fn apply_once(
    db: &DatabaseConnection,
    consumer: &str,
    topic: &str,
    batch: &[(Arrival<'_>, &Event)],
    held: bool,
) -> Result<Option<Vec<Accepted>>, Error> {
    let tx = Fence::Optional.begin(db).await?;
    let arrivals: Vec<Arrival<'_>> = batch.iter().map(|(arrival, _)| *arrival).collect();
    let accepted = inbox::accept(&tx, consumer, &arrivals).await?;

    let new = batch.iter().zip(&accepted).filter(|(_, accepted)| **accepted == Accepted::New);
    let events: Vec<(&Envelope, &Event)> =
        new.map(|((arrival, event), _)| (arrival.envelope, *event)).collect();
    if let Some((first, _)) = events.first()
        && statements_under(&first.trace, apply(&tx, topic, &events, held)).await?.is_none()
    {
        return Ok(None);
    }
    tx.commit().await?;
    Ok(Some(accepted))
}

/// Applies events that the inbox has accepted as new. Returns the number of events appended, or `None` if the
/// stock changed meanwhile. That cannot happen if it is `held` from the start.
pub(crate) async fn apply(
    tx: &DatabaseTransaction,
    topic: &str,
    events: &[(&Envelope, &Event)],
    held: bool,
) -> Result<Option<usize>, Error> {
    let orders = events.iter().map(|(_, event)| event.order_id()).collect();
    let before = store::reservations::lock(tx, orders).await?;
    let skus = skus(events, before.values());
    let decided_on = |levels| decide(events.iter().map(|(_, event)| *event), &before, levels);
    let seen =
        if held { store::stock::lock(tx, &skus).await? } else { store::stock::look(tx, &skus).await? };
    let Decision { reservations, answers, .. } = decided_on(seen)?;
    let answers = rows(topic, events, answers)?;
    if !store::reservations::save(tx, &before, &reservations).await? {
        return Err(Error::Overtaken);
    }
    // Not before: who holds what everybody orders holds up all others until the commit. What was decided on a look must
    // be right for what is there now.
    let levels = store::stock::lock(tx, &skus).await?;
    let now = decided_on(levels.clone())?;
    if now.reservations != reservations {
        return Ok(None);
    }
    if !seeded(Bug::LeavesShelf) {
        store::stock::set(tx, &levels, &now.levels).await?;
    }
    Ok(Some(outbox::append_all(tx, answers).await?.len()))
}

/// The answers as they are published, each in its event's trace.
fn rows(
    topic: &str,
    events: &[(&Envelope, &Event)],
    answers: Vec<Option<Event>>,
) -> Result<Vec<NewEvent>, Error> {
    let mut rows = Vec::with_capacity(answers.len());
    for ((envelope, event), answer) in events.iter().zip(answers) {
        match answer {
            Some(answer) => rows.push(NewEvent::of(topic, &answer, envelope.trace.clone())?),
            None => {
                tracing::debug!(
                    order = %event.order_id(), event = envelope.event_type,
                    "the event does not change the reservation"
                );
            }
        }
    }
    if seeded(Bug::AnswersTwice) {
        rows.extend_from_within(..);
    }
    Ok(rows)
}

/// Every sku that the batch can touch: of the orders in it, and of what is set aside for them.
fn skus<'a>(
    events: &[(&Envelope, &Event)],
    reservations: impl Iterator<Item = &'a Reservation>,
) -> BTreeSet<Sku> {
    let ordered = events.iter().flat_map(|(_, event)| match event {
        Event::OrderCreated(order) => order.lines.iter().map(|line| line.sku.clone()).collect(),
        _ => Vec::new(),
    });
    let reserved = reservations.flat_map(|reservation| reservation.lines.iter().map(|line| line.sku.clone()));
    ordered.chain(reserved).collect()
}
