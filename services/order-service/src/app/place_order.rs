//! Places an order. The order, its lines and its outbox event are stored in one transaction. A repeated request with
//! the same idempotency key stores nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use sea_orm::{DatabaseConnection, DatabaseTransaction, TransactionTrait};

use crate::{
    Error,
    domain::{NewOrder, Order},
    store::{self, orders::Placing},
};

/// The result of placing an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placed {
    /// The new order, or the existing one if the request was a repeat.
    pub order: Order,
    /// True if an earlier request had the same idempotency key and body. The repeated request stored nothing.
    pub replayed: bool,
}

/// Stores the order `new`, and appends `order.created` to the outbox for `topic`. A repeated request gets its existing
/// order back. If the stock result or the payment result does not arrive within `answer_timeout`, the order is
/// cancelled later.
///
/// # Errors
/// Returns [`Error::KeyReused`] if the idempotency key was used with a different body, and [`Error::Invalid`] if a SKU
/// is not on the menu. Also returns an error if a query fails.
///
/// Nothing is stored after an error, unless the connection was lost during the commit. In that case the outcome is
/// unknown, and the caller should repeat the request with the same idempotency key.
pub async fn place_order(
    db: &DatabaseConnection,
    topic: &str,
    answer_timeout: Duration,
    new: NewOrder,
) -> Result<Placed, Error> {
    let trace = telemetry::context::current();
    let tx = db.begin().await?;
    let priced = new.clone().price(&store::menu::find(&tx, &new.skus()).await?);
    // Different customers may use the same idempotency key, but the key column is unique across all customers. The
    // first customer's key is stored unchanged. If a later customer uses the same key, it is stored with that
    // customer's name appended.
    for key in [new.idempotency_key(), &new.customer_scoped_key()] {
        if let Ok(order) = priced.clone() {
            let placing = Placing { order, key, fingerprint: new.fingerprint(), trace: &trace };
            if let Some(order) = insert(&tx, topic, answer_timeout, vec![placing]).await?.remove(key) {
                tx.commit().await?;
                return Ok(Placed { order, replayed: false });
            }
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

/// Places many orders in one transaction. Each order keeps its own trace context. Returns one result per request. The
/// result is `None` if the request's idempotency key is already in use or its order cannot be priced. The caller must
/// pass such a request to [`place_order`], which handles repeats and reports errors.
pub(crate) async fn place_orders(
    db: &DatabaseConnection,
    topic: &str,
    answer_timeout: Duration,
    requests: &[(NewOrder, BTreeMap<String, String>)],
) -> Result<Vec<Option<Order>>, Error> {
    let tx = db.begin().await?;
    let skus: BTreeSet<String> = requests.iter().flat_map(|(new, _)| new.skus()).collect();
    let menu = store::menu::find(&tx, &Vec::from_iter(skus)).await?;
    // If several requests have the same idempotency key, only the first is inserted. The others get `None`.
    let (mut keys, mut placings) = (BTreeSet::new(), Vec::new());
    for (new, trace) in requests {
        let key = new.idempotency_key();
        if keys.insert(key)
            && let Ok(order) = new.clone().price(&menu)
        {
            placings.push(Placing { order, key, fingerprint: new.fingerprint(), trace });
        }
    }
    let mut placed = insert(&tx, topic, answer_timeout, placings).await?;
    tx.commit().await?;
    Ok(requests.iter().map(|(new, _)| placed.remove(new.idempotency_key())).collect())
}

/// Stores each order with its lines and its outbox event. Skips an order whose idempotency key is already in use.
/// Returns a map from idempotency key to stored order.
async fn insert<'a>(
    tx: &DatabaseTransaction,
    topic: &str,
    answer_timeout: Duration,
    placings: Vec<Placing<'a>>,
) -> Result<BTreeMap<&'a str, Order>, Error> {
    let inserted = store::orders::insert(tx, &placings, answer_timeout).await?;
    let (mut orders, mut events) = (BTreeMap::new(), Vec::new());
    for Placing { order, key, trace, .. } in placings {
        let Some(&(id, created_at)) = inserted.get(key) else { continue };
        let (order, event) = order.place(id, created_at);
        events.push(shop_service::outbox_row(topic, &event, trace.clone())?);
        orders.insert(key, order);
    }
    brew_outbox::append_already_locked(tx, events).await?;
    Ok(orders)
}
