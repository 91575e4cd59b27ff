//! Places an order: the order, its lines and its event in one transaction, once per idempotency key.

use std::time::Duration;

use sea_orm::{DatabaseConnection, TransactionTrait};

use crate::{
    Error,
    domain::{NewOrder, Order},
    store::{self, orders::Placing},
};

/// What placing an order came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placed {
    /// The order.
    pub order: Order,
    /// The key had been used before, with the same body: nothing was stored now.
    pub replayed: bool,
}

/// Stores `new` and appends `order.created` for `topic`, or returns the order that the same request made before.
/// Without an answer of stock and payment within `answer_timeout` it will be cancelled.
///
/// # Errors
/// [`Error::KeyReused`] when the key belongs to another body; a sku that is not on the menu; the database.
/// Nothing is stored then, except that the outcome of a commit is unknown when the connection dies in it: the
/// same call again finds out.
pub async fn place_order(
    db: &DatabaseConnection,
    topic: &str,
    answer_timeout: Duration,
    new: NewOrder,
) -> Result<Placed, Error> {
    let trace = telemetry::context::current();
    let tx = db.begin().await?;
    let priced = new.clone().price(&store::menu::find(&tx, &new.skus()).await?);
    // Keys are unique in the table, but belong to a customer. The first customer to use a key stores it as it is.
    for key in [new.idempotency_key(), &new.customer_scoped_key()] {
        let placing = Placing { key, fingerprint: &new.fingerprint(), answer_timeout, trace: &trace };
        if let Ok(priced) = &priced
            && let Some((id, created_at)) = store::orders::insert(&tx, priced, &placing).await?
        {
            let (order, event) = priced.clone().place(id, created_at);
            outbox::append(&tx, outbox::NewEvent::of(topic, &event, trace)?).await?;
            tx.commit().await?;
            return Ok(Placed { order, replayed: false });
        }
        // A repeated request gets its order back, even if the menu has changed since.
        let earlier = store::orders::find_by_key(&tx, key).await?;
        if let Some((order, fingerprint)) = earlier.filter(|(order, _)| new.is_from(&order.customer)) {
            return if new.repeats(&order, &fingerprint) {
                Ok(Placed { order, replayed: true })
            } else {
                Err(Error::KeyReused)
            };
        }
    }
    Err(priced.map_or_else(Error::Invalid, |_| Error::KeyReused))
}
