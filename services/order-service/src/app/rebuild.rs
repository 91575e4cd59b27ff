//! Rebuilds orders from Kafka after the database was restored to an earlier state.

use std::time::Duration;

use events::{Envelope, Event};
use messaging::Delivery;
use recovery::restore::{Rebuild, record_finding};
use sea_orm::{DatabaseTransaction, DbErr};

use super::apply_answers::apply;
use crate::{
    Error,
    domain::{Input, OrderStatus},
    store::{
        restored,
        sagas::{self, HistoryRow},
    },
};

pub(crate) struct Rebuilder {
    pub(crate) topic: String,
    pub(crate) answer_timeout: Duration,
}

impl Rebuild for Rebuilder {
    type Error = Error;

    const UNRECOVERABLE: &str = "orders and cancellations that had not reached Kafka are lost, \
        as are menu changes and operator decisions since the backup";

    async fn adopt(&self, tx: &DatabaseTransaction, lost: &Delivery) -> Result<bool, Error> {
        let (order_id, subject) = (lost.event.order_id(), &lost.envelope.aggregate_id);
        let Some(stored) = sagas::lock(tx, [order_id].into()).await?.remove(&order_id) else {
            let Event::OrderCreated(order) = &lost.event else { return Err(Error::NoOrder(subject.clone())) };
            restored::insert(tx, &lost.envelope, order, self.answer_timeout).await?;
            record_finding(tx, subject, "restored without its customer, idempotency key and creation time")
                .await?;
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

    async fn after_adoption(&self, tx: &DatabaseTransaction, data_lost: bool) -> Result<(), DbErr> {
        restored::update_numbering(tx, data_lost).await
    }

    async fn replay(&self, tx: &DatabaseTransaction, events: &[(&Envelope, &Event)]) -> Result<(), Error> {
        apply(tx, &self.topic, events).await.map(drop)
    }
}
