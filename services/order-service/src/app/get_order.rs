//! Finds one order.

use events::OrderId;
use sea_orm::DatabaseConnection;

use crate::{Error, domain::Order, store};

/// Returns the current state of order `id`.
///
/// # Errors
/// Returns [`Error::NoOrder`] if the order does not exist. Also returns an error if a query fails.
pub async fn get_order(db: &DatabaseConnection, id: OrderId) -> Result<Order, Error> {
    store::orders::find(db, id).await?.ok_or_else(|| Error::NoOrder(id.to_string()))
}
