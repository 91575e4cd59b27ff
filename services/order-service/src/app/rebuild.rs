//! Rebuilds orders from Kafka after the database was restored to an earlier state.

use std::time::Duration;

use events::{Envelope, Event, OrderCreated};
use sea_orm::{DatabaseTransaction, DbErr};
use shop_service::recovery::restore::{Delivery, Rebuild, record_finding};

use super::{apply_answers::apply, transitions::apply_to_all};
use crate::{
    Error,
    domain::{Input, NewOrder, OrderStatus},
    store::{
        orders, restored,
        sagas::{self, HistoryRow},
    },
};

pub(crate) struct Rebuilder {
    pub(crate) topic: String,
    pub(crate) answer_timeout: Duration,
}

impl Rebuilder {
    /// Recreates a lost order under its customer's idempotency key. If the customer has two orders for that key, the
    /// later one is a repeat that was accepted while the earlier one was lost. The earlier one then gets the key.
    async fn restore(
        &self,
        tx: &DatabaseTransaction,
        envelope: &Envelope,
        order: &OrderCreated,
    ) -> Result<(), DbErr> {
        let id = order.order_id;
        let unused_key = format!("recovered {}", id.0);
        let Some(request) = NewOrder::from_event(order) else {
            restored::insert(tx, envelope, order, &unused_key, self.answer_timeout).await?;
            return record_finding(tx, &id.to_string(), "restored without its customer and idempotency key")
                .await;
        };

        for key in &request.stored_keys() {
            if restored::insert(tx, envelope, order, key, self.answer_timeout).await? {
                return Ok(());
            }
            if let Some((other, _)) = orders::find_by_key(tx, key).await?
                && other.customer == request.customer()
            {
                let (first, repeat) = (id.min(other.saga.order_id), id.max(other.saga.order_id));
                restored::insert(tx, envelope, order, &unused_key, self.answer_timeout).await?;
                restored::mark_repeat(tx, repeat, first, key).await?;
                let finding =
                    format!("repeats the request of {first}, and is cancelled if it is still pending");
                return record_finding(tx, &repeat.to_string(), &finding).await;
            }
        }
        // Only a manual change can have given the second form of the key to another customer.
        restored::insert(tx, envelope, order, &unused_key, self.answer_timeout).await.map(drop)
    }

    /// Cancels the orders that repeat a recovered one. No order is confirmed before the restore check replays its
    /// answers, so their payments are not captured yet.
    async fn cancel_repeats(&self, tx: &DatabaseTransaction) -> Result<(), Error> {
        let repeats = restored::pending_repeats(tx).await?;
        if repeats.is_empty() {
            return Ok(());
        }

        let orders = sagas::lock(tx, repeats).await?;
        // A cancel reason of its own would be unreadable for version 1.6.0 during a rolling upgrade.
        apply_to_all(tx, &self.topic, &orders, Input::CancelRequested, "repeated_request").await
    }
}

impl Rebuild for Rebuilder {
    type Error = Error;

    const UNRECOVERABLE: &str = "orders and cancellations that had not reached Kafka are lost, \
        as are creation times, menu changes and operator decisions since the backup";

    async fn adopt(&self, tx: &DatabaseTransaction, lost: &Delivery) -> Result<bool, Error> {
        let (order_id, subject) = (lost.event.order_id(), &lost.envelope.aggregate_id);
        let Some(stored) = sagas::lock(tx, [order_id].into()).await?.remove(&order_id) else {
            let Event::OrderCreated(order) = &lost.event else { return Err(Error::NoOrder(subject.clone())) };
            self.restore(tx, &lost.envelope, order).await?;
            return Ok(true);
        };

        let mut saga = stored.saga;
        let number_reused = matches!(lost.event, Event::OrderCreated(_))
            && saga.status == OrderStatus::Pending
            && restored::has_own_event(tx, order_id).await?;
        let (step, cause) = if number_reused {
            // A new order has the same id as an old order that exists only in Kafka. This happens only if the service
            // was started with an empty database while its topics already had events. The new order can never complete,
            // because the other services have already seen its id and ignore the order. Cancel the new order without
            // appending an `order.cancelled` event. The other services would apply that event to the old order.
            record_finding(tx, subject, "a new order took the number of a lost one and was cancelled")
                .await?;
            (saga.apply(Input::TimedOut)?.pop(), "number_reused")
        } else {
            (saga.adopt(&lost.event), "recovered")
        };
        let Some(step) = step else {
            if let (OrderStatus::Cancelled, Event::OrderCompleted(_))
            | (OrderStatus::Completed, Event::OrderCancelled(_)) = (saga.status, &lost.event)
            {
                let finding =
                    format!("is {}, but Kafka has {}", saga.status.as_str(), lost.envelope.event_type);
                record_finding(tx, subject, &finding).await?;
            }
            return Ok(false);
        };
        sagas::save(tx, vec![&saga]).await?;
        let event_id = Some(lost.envelope.event_id.0);
        let row = HistoryRow { step: &step, order_id, cause: cause.to_owned(), event_id };
        sagas::insert_history(tx, &[row]).await?;
        Ok(true)
    }

    async fn after_adoption(&self, tx: &DatabaseTransaction, data_lost: bool) -> Result<(), Error> {
        self.cancel_repeats(tx).await?;
        Ok(restored::update_numbering(tx, data_lost).await?)
    }

    async fn replay(&self, tx: &DatabaseTransaction, events: &[(&Envelope, &Event)]) -> Result<(), Error> {
        apply(tx, &self.topic, events).await.map(drop)
    }
}
