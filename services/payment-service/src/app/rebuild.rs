//! Rebuilds payments from Kafka after the database was restored to an earlier state.
//!
//! The provider may have executed calls whose results never reached Kafka. Idempotency keys do not reliably prevent a
//! second execution, for two reasons. Providers expire keys. Also, Brew's first release used random keys, which cannot
//! be reproduced by replaying the events.
//!
//! The rebuild therefore sets the flag `ask_provider` on every rebuilt payment, and on every payment with a pending
//! provider call. Before the service sends a call for a flagged payment, it queries the provider for the payment's
//! state.

use std::collections::BTreeSet;

use events::{Envelope, Event};
use sea_orm::DatabaseTransaction;
use shop_service::recovery::restore::{Delivery, Rebuild};

use super::apply_orders::apply;
use crate::{
    Error,
    domain::Payment,
    store::{self, calls::NewCall},
};

pub(crate) struct Rebuilder;

impl Rebuild for Rebuilder {
    type Error = Error;

    const UNRECOVERABLE: &str = "the log of provider calls and operator decisions since the backup are lost";
    const HAS_OUTSIDE_EFFECTS: bool = true;

    async fn adopt(&self, tx: &DatabaseTransaction, lost: &Delivery) -> Result<bool, Error> {
        let order_id = lost.event.order_id();
        let before = store::payments::lock(tx, [order_id].into()).await?;
        let Some((payment, next_call)) = Payment::adopt(before.get(&order_id).cloned(), &lost.event) else {
            return Ok(false);
        };
        store::payments::save(tx, &before, &[(order_id, payment.clone())].into()).await?;
        // Mark the payment's unfinished provider call as done. A payment has at most one such call. The call's result
        // is already known from `lost`, the payment event that was recovered from Kafka.
        store::calls::close_all(tx, order_id).await?;
        store::payments::force_lookup(tx, Some(vec![order_id.to_string()])).await?;
        if let Some(operation) = next_call {
            store::calls::insert(tx, &[NewCall::new(&payment, operation, None, &lost.envelope.trace)])
                .await?;
        }
        Ok(true)
    }

    async fn after_adoption(&self, tx: &DatabaseTransaction, _data_lost: bool) -> Result<(), Error> {
        Ok(store::payments::force_lookup(tx, None).await?)
    }

    async fn replay(&self, tx: &DatabaseTransaction, events: &[(&Envelope, &Event)]) -> Result<(), Error> {
        // Apply one event per order at a time, so that a new payment gets the flag `ask_provider` before its
        // cancellation is applied. The flag forces a lookup at the provider. Without it, the cancellation would delete
        // an authorization call that the provider may have executed before the restore.
        let mut remaining = events.to_vec();
        while !remaining.is_empty() {
            let mut orders = BTreeSet::new();
            let round: Vec<_> =
                remaining.extract_if(.., |(_, event)| orders.insert(event.order_id())).collect();
            apply(tx, &round).await?;
            store::payments::force_lookup(tx, Some(orders.iter().map(ToString::to_string).collect())).await?;
            let created = round.iter().filter_map(|(_, event)| match event {
                Event::OrderCreated(order) => Some(order),
                _ => None,
            });
            store::payments::fill_in_from_orders(tx, &created.collect::<Vec<_>>()).await?;
        }
        Ok(())
    }
}
