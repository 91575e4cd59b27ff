//! Reads stock levels.

use events::Sku;
use sea_orm::DatabaseConnection;

use crate::{Error, domain::Levels, store};

/// Returns the available quantity of `sku`.
///
/// # Errors
/// Returns [`Error::NoSku`] if the SKU is not stocked. Also returns an error if the query fails.
pub async fn get_stock(db: &DatabaseConnection, sku: &Sku) -> Result<i64, Error> {
    store::stock::find(db, sku).await?.ok_or_else(|| Error::NoSku(sku.clone()))
}

/// Returns the available quantity of every SKU.
///
/// # Errors
/// Returns an error if the query fails.
pub async fn list_stock(db: &DatabaseConnection) -> Result<Levels, Error> {
    Ok(store::stock::list(db).await?)
}
