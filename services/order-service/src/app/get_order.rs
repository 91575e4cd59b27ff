//! Finds one order.

use events::OrderId;
use sea_orm::DatabaseConnection;

use crate::{Error, domain::Order, store};

/// Returns the current state of order `id`, or [`Error::NoOrder`] if it does not exist.
pub(crate) async fn get_order(db: &DatabaseConnection, id: OrderId) -> Result<Order, Error> {
    store::orders::find(db, id).await?.ok_or_else(|| Error::NoOrder(id.to_string()))
}
