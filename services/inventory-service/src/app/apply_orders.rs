//! Applies a batch of order events to the stock. The inbox, the reservations, the stock and the outbox change in one
//! transaction.

use std::collections::BTreeSet;

use brew_outbox::NewEvent;
use events::{Envelope, Event, Sku};
use inbox::{Accepted, Arrival};
use recovery::restore::Fence;
use runtime::seeded::{Bug, seeded};
use sea_orm::{DatabaseConnection, DatabaseTransaction};
use telemetry::spans::statements_under;

use crate::{
    Error,
    domain::{Decision, Reservation, decide},
    store::{self, stock},
};

/// Applies the events in `batch` that `consumer` has not applied yet. Appends the resulting stock events to the outbox,
/// to be published to `topic`. Returns the inbox's result for each event (such as new or duplicate), in batch order.
///
/// To avoid deadlocks, every batch takes its locks in the same sequence. It first locks rows in the inbox tables
/// `dead_letter_waits` and `processed_outbox_ids`. It then locks the existing reservations, sorted by order id, and
/// inserts the new ones, also sorted by order id. It locks the stock last, sorted by SKU.
///
/// There is one exception to this sequence. If a concurrent change to the stock invalidates the first attempt, this
/// function tries again. The second attempt locks the stock before it inserts the new reservations. It can therefore
/// deadlock with another batch that creates a reservation for the same order. Postgres then aborts one of the
/// deadlocked batches, and its caller must retry it.
///
/// # Errors
/// Returns [`Error::Overtaken`] if a concurrent batch has created one of the reservations. Also returns an error if a
/// query fails or an event is invalid. The whole batch is then rolled back.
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

/// Makes one attempt to apply `batch` in a transaction. Rolls back and returns `None` if a concurrent change to the
/// stock has altered which orders can be reserved. If `lock_first` is set, the stock is locked before it is read, so
/// the result is never `None`.
async fn apply_once(
    db: &DatabaseConnection,
    consumer: &str,
    topic: &str,
    batch: &[(Arrival<'_>, &Event)],
    lock_first: bool,
) -> Result<Option<Vec<Accepted>>, Error> {
    let tx = Fence::Optional.begin(db).await?;
    let arrivals: Vec<Arrival<'_>> = batch.iter().map(|(arrival, _)| *arrival).collect();
    let accepted = inbox::accept(&tx, consumer, &arrivals).await?;

    let new = batch.iter().zip(&accepted).filter(|(_, accepted)| **accepted == Accepted::New);
    let events: Vec<(&Envelope, &Event)> =
        new.map(|((arrival, event), _)| (arrival.envelope, *event)).collect();
    if let Some((first, _)) = events.first()
        && statements_under(&first.trace, apply(&tx, topic, &events, lock_first)).await?.is_none()
    {
        return Ok(None);
    }
    tx.commit().await?;
    Ok(Some(accepted))
}

/// Applies events that the inbox has accepted as new. Returns the number of events appended to the outbox. Returns
/// `None` if a concurrent change to the stock has altered which orders can be reserved. If `lock_first` is set, the
/// stock is locked before it is read, so the result is never `None`.
pub(crate) async fn apply(
    tx: &DatabaseTransaction,
    topic: &str,
    events: &[(&Envelope, &Event)],
    lock_first: bool,
) -> Result<Option<usize>, Error> {
    let orders = events.iter().map(|(_, event)| event.order_id()).collect();
    let before = store::reservations::lock(tx, orders).await?;
    let skus = skus(events, before.values());
    let decide_with = |levels| decide(events.iter().map(|(_, event)| *event), &before, levels);
    let read_levels = if lock_first { stock::lock(tx, &skus).await? } else { stock::read(tx, &skus).await? };
    let Decision { reservations, answers, .. } = decide_with(read_levels)?;
    let answers = outbox_rows(topic, events, answers)?;
    if !store::reservations::save(tx, &before, &reservations).await? {
        return Err(Error::Overtaken);
    }
    // The stock is locked as late as possible, because a lock on a popular SKU blocks every other batch until the
    // commit. Without `lock_first`, the reservations above are based on an unlocked read, which may be stale by now.
    // Compute the reservations again from the locked levels, and abandon this attempt if the two results differ.
    let levels = stock::lock(tx, &skus).await?;
    let rechecked = decide_with(levels.clone())?;
    if rechecked.reservations != reservations {
        return Ok(None);
    }
    if !seeded(Bug::LeavesShelf) {
        stock::set(tx, &levels, &rechecked.levels).await?;
    }
    Ok(Some(brew_outbox::append_already_locked(tx, answers).await?.len()))
}

/// Builds an outbox row for each stock event in `answers`. Each row continues the trace of the order event that caused
/// it.
fn outbox_rows(
    topic: &str,
    events: &[(&Envelope, &Event)],
    answers: Vec<Option<Event>>,
) -> Result<Vec<NewEvent>, Error> {
    let mut rows = Vec::with_capacity(answers.len());
    for ((envelope, event), answer) in events.iter().zip(answers) {
        match answer {
            Some(answer) => rows.push(shop_service::outbox_row(topic, &answer, envelope.trace.clone())?),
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

/// Returns every SKU that the batch can change: the SKUs of its new orders and of its existing reservations.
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
