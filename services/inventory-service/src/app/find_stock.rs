//! Reads stock levels.

use events::Sku;
use sea_orm::DatabaseConnection;

use crate::{Error, domain::Levels, store};

/// Returns the available quantity of `sku`, or [`Error::NoSku`] if it is not stocked.
pub(crate) async fn get_stock(db: &DatabaseConnection, sku: &Sku) -> Result<i64, Error> {
    store::stock::find(db, sku).await?.ok_or_else(|| Error::NoSku(sku.clone()))
}

/// Returns the available quantity of every SKU.
pub(crate) async fn list_stock(db: &DatabaseConnection) -> Result<Levels, Error> {
    Ok(store::stock::list(db).await?)
}
