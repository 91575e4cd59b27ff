//! Rebuilds reservations and stock from Kafka after the database was restored to an earlier state.

use events::{Envelope, Event};
use sea_orm::DatabaseTransaction;
use shop_service::recovery::restore::{Delivery, Rebuild, record_finding};

use super::apply_orders::apply;
use crate::{Error, domain::Reservation, store};

pub(crate) struct Rebuilder {
    pub(crate) topic: String,
}

impl Rebuild for Rebuilder {
    type Error = Error;

    const UNRECOVERABLE: &str = "restocks and operator decisions since the backup are lost; count the stock";

    async fn adopt(&self, tx: &DatabaseTransaction, lost: &Delivery) -> Result<bool, Error> {
        let order_id = lost.event.order_id();
        let before = store::reservations::lock(tx, [order_id].into()).await?;
        let mut after = before.clone();
        let reservation = after.entry(order_id).or_insert_with(|| Reservation::new(order_id));
        let Some(changes) = reservation.adopt(&lost.event) else { return Ok(false) };
        if !store::reservations::save(tx, &before, &after).await? {
            return Err(Error::Overtaken);
        }
        store::corrections::add(tx, changes).await?;
        Ok(true)
    }

    async fn after_adoption(&self, tx: &DatabaseTransaction, _data_lost: bool) -> Result<(), Error> {
        for (sku, shortfall) in store::corrections::apply(tx).await? {
            let finding = format!("a restock of at least {shortfall} was lost; that amount was booked again");
            record_finding(tx, &sku.0, &finding).await?;
        }
        Ok(())
    }

    async fn replay(&self, tx: &DatabaseTransaction, events: &[(&Envelope, &Event)]) -> Result<(), Error> {
        apply(tx, &self.topic, events, true).await.map(drop)
    }
}
