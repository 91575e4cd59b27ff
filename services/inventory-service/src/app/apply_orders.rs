//! Applies a batch of order events to the stock: steps 3 and 4 of the transaction that `consumer.rs` links to.

use std::collections::BTreeSet;

use brew_outbox::NewEvent;
use events::{Envelope, Event, Sku};
use runtime::seeded::{Bug, seeded};
use sea_orm::DatabaseTransaction;
use shop_service::consumer::Work;

use crate::{
    Error,
    domain::{Decision, Reservation, Reservations, Status, decide},
    store::{self, stock},
};

/// Applies events that the inbox has accepted as new. Fails with [`Error::StockChanged`] if a concurrent change to the
/// stock has altered which orders can be reserved.
///
/// To avoid deadlocks, every batch takes its locks in the same sequence: the inbox, the existing reservations and then
/// the new ones by order id, and the stock by SKU. `lock_first` is the exception. It locks the stock before reading it,
/// which rules out that error. Two batches that create the same reservation can then deadlock, and one is retried.
pub(crate) async fn apply(
    tx: &DatabaseTransaction,
    topic: &str,
    events: &[(&Envelope, &Event)],
    lock_first: bool,
) -> Result<Work, Error> {
    // 3. Change the reservations and the stock.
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
        return Err(Error::StockChanged);
    }
    // Only tests switch this bug on.
    if !seeded(Bug::LeavesShelf) {
        stock::set(tx, &levels, &rechecked.levels).await?;
    }

    // 4. Append the answers to the outbox.
    let stored_rows = brew_outbox::append_already_locked(tx, answers).await?.len();
    let working_types = working_types(events, &before, &reservations, levels != rechecked.levels);
    Ok(Work { stored_rows, working_types })
}

/// The usual work of a new order or a cancellation is a change of the stock. Within one batch, the two can cancel out.
fn working_types(
    events: &[(&Envelope, &Event)],
    before: &Reservations,
    after: &Reservations,
    has_changed_stock: bool,
) -> Vec<&'static str> {
    let holds_stock = |reservations: &Reservations, event: &Event| {
        let status = reservations.get(&event.order_id()).map(|reservation| reservation.status);
        matches!(status, Some(Status::Reserved | Status::Committed))
    };
    let has_worked = |event: &&Event| match event {
        Event::OrderCreated(_) | Event::OrderCancelled(_) => {
            has_changed_stock && holds_stock(before, event) != holds_stock(after, event)
        }
        _ => true,
    };
    events.iter().map(|(_, event)| *event).filter(has_worked).map(Event::event_type).collect()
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
    // Only tests switch this bug on.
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
