//! Lists orders, newest first, a page at a time.

use events::OrderId;
use sea_orm::DatabaseConnection;

use crate::{Error, domain::Order, store};

pub(crate) struct Page {
    pub(crate) orders: Vec<Order>,
    /// The value of `before` that fetches the next page, or `None` on the last page.
    pub(crate) next: Option<OrderId>,
}

/// Returns up to `size` orders with ids below `before`. If `customer` is set, returns only that customer's orders.
pub(crate) async fn list_orders(
    db: &DatabaseConnection,
    customer: Option<&str>,
    before: Option<OrderId>,
    size: u64,
) -> Result<Page, Error> {
    // Fetch one extra row to find out whether there is a next page.
    let mut orders = store::orders::list(db, customer, before, size + 1).await?;
    let more = orders.len() as u64 > size;
    orders.truncate(usize::try_from(size).unwrap_or(usize::MAX));
    let next = orders.last().filter(|_| more).map(|order| order.saga.order_id);
    Ok(Page { orders, next })
}
