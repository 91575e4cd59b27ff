//! Places an order. The order, its lines and its outbox event are stored in one transaction. A repeated request with
//! the same idempotency key stores nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    slice,
    time::Duration,
};

use sea_orm::{DatabaseConnection, DatabaseTransaction, TransactionTrait};

use crate::{
    Error,
    domain::{NewOrder, Order, PricedOrder},
    store::{
        self,
        orders::{Inserted, Placing},
    },
};

/// The result of placing an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placed {
    /// The new order, or the existing one if the request was a repeat.
    pub(crate) order: Order,
    /// True if an earlier request had the same idempotency key and body. The repeated request stored nothing.
    pub replayed: bool,
}

/// Stores the order `new`, and appends `order.created` to the outbox for `topic`. A repeated request gets its existing
/// order back. If the stock result or the payment result does not arrive within `answer_timeout`, the order is
/// cancelled later.
///
/// # Errors
/// Returns [`Error::KeyReused`] if the idempotency key was used with a different body, and [`Error::Invalid`] if a SKU
/// is not on the menu. Returns [`Error::RestorePending`] while the database may lack orders that Kafka has. Also
/// returns an error if a query fails.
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

    // 1. Begin.
    let tx = db.begin().await?;
    let menu = store::menu::find(&tx, &new.skus()).await?;
    let priced = match new.price(&menu) {
        Ok(priced) => priced,
        // A repeated request gets its order back, even if the menu has changed since.
        Err(invalid) => return find_repeat(&tx, &new).await?.ok_or(Error::Invalid(invalid)),
    };

    // 2. Insert the order.
    let inserted = match insert_order(&tx, &priced, &trace, answer_timeout).await? {
        Insertion::New(inserted) => inserted,
        Insertion::Repeat(placed) => return Ok(placed),
    };
    let (order, event) = priced.place(inserted.id, inserted.created_at);

    // 3. Append its event. The order needs no lock, because no other transaction can see it yet.
    brew_outbox::append_already_locked(&tx, vec![shop_service::outbox_row(topic, &event, trace)?]).await?;

    // 4. Commit both, or neither.
    tx.commit().await?;
    Ok(Placed { order, replayed: false })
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
    let mut keys = BTreeSet::new();
    let mut placings = Vec::new();
    for (new, trace) in requests {
        let key = new.idempotency_key();
        if keys.insert(key)
            && let Ok(order) = new.price(&menu)
        {
            placings.push(Placing { order, key, trace });
        }
    }
    let inserted =
        store::orders::insert(&tx, &placings, answer_timeout).await?.ok_or(Error::RestorePending)?;

    let mut orders = BTreeMap::new();
    let mut events = Vec::new();
    for Placing { order, key, trace } in placings {
        let Some(inserted) = inserted.get(key) else { continue };
        let (order, event) = order.place(inserted.id, inserted.created_at);
        events.push(shop_service::outbox_row(topic, &event, trace.clone())?);
        orders.insert(key, order);
    }
    brew_outbox::append_already_locked(&tx, events).await?;

    tx.commit().await?;
    Ok(requests.iter().map(|(new, _)| orders.remove(new.idempotency_key())).collect())
}

enum Insertion {
    New(Inserted),
    Repeat(Placed),
}

async fn insert_order(
    tx: &DatabaseTransaction,
    priced: &PricedOrder<'_>,
    trace: &BTreeMap<String, String>,
    answer_timeout: Duration,
) -> Result<Insertion, Error> {
    for key in &priced.request.stored_keys() {
        let placing = Placing { order: priced.clone(), key, trace };
        let inserted = store::orders::insert(tx, slice::from_ref(&placing), answer_timeout).await?;
        if let Some(inserted) = inserted.ok_or(Error::RestorePending)?.remove(key) {
            return Ok(Insertion::New(inserted));
        }
        if let Some(placed) = find_repeat(tx, priced.request).await? {
            return Ok(Insertion::Repeat(placed));
        }
    }
    Err(Error::KeyReused)
}

/// Returns the order that the customer has already placed with this idempotency key. Fails if its body differs.
async fn find_repeat(tx: &DatabaseTransaction, new: &NewOrder) -> Result<Option<Placed>, Error> {
    for key in &new.stored_keys() {
        let earlier = store::orders::find_by_key(tx, key).await?;
        if let Some((order, fingerprint)) = earlier.filter(|(order, _)| order.customer == new.customer()) {
            let is_repeat = new.repeats(&order, &fingerprint);
            return if is_repeat {
                Ok(Some(Placed { order, replayed: true }))
            } else {
                Err(Error::KeyReused)
            };
        }
    }
    Ok(None)
}
