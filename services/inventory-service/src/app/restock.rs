//! Adds stock, once per idempotency key.

use events::Sku;
use sea_orm::{DatabaseConnection, TransactionTrait};

use crate::{Error, store};

/// Adds `quantity` of `sku` and returns how many are available then. A key that was used before for the same
/// changes nothing.
///
/// # Errors
/// [`Error::NoSku`]; [`Error::KeyReused`] when the key was used for something else; the database. Nothing has
/// changed then.
pub async fn restock(db: &DatabaseConnection, sku: &Sku, quantity: i32, key: &str) -> Result<i64, Error> {
    restock_as(None, db, sku, quantity, key).await
}

/// Like [`restock`], and records the change in the audit trail if it names an `operator`.
pub(crate) async fn restock_as(
    operator: Option<&str>,
    db: &DatabaseConnection,
    sku: &Sku,
    quantity: i32,
    key: &str,
) -> Result<i64, Error> {
    let tx = db.begin().await?;
    // The lock comes first, so that two calls with one key wait for each other.
    let Some(available) = store::stock::lock(&tx, &[sku.clone()].into()).await?.get(sku).copied() else {
        return Err(Error::NoSku(sku.clone()));
    };
    if !store::restocks::insert(&tx, key, sku, quantity).await? {
        let same = store::restocks::find(&tx, key).await? == Some((sku.clone(), quantity));
        return if same { Ok(available) } else { Err(Error::KeyReused) };
    }
    store::stock::add(&tx, sku, quantity).await?;
    if let Some(operator) = operator {
        database::audit::record(&tx, operator, "restock", &format!("{quantity} x {}", sku.0)).await?;
    }
    tx.commit().await?;
    Ok(available + i64::from(quantity))
}
