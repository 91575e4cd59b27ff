//! Adds stock. A repeated request with the same idempotency key adds nothing.

use events::Sku;
use sea_orm::{DatabaseConnection, TransactionTrait};

use crate::{Error, store};

/// Adds `quantity` of `sku` and returns the new available quantity. Repeating a request with the same `key` changes
/// nothing. If `operator` is set, also records in the audit trail who added the stock.
///
/// Fails with [`Error::NoSku`] if the SKU is not stocked, and with [`Error::KeyReused`] if `key` was used for a
/// different request. Nothing is changed after an error.
pub(crate) async fn restock(
    db: &DatabaseConnection,
    sku: &Sku,
    quantity: i32,
    key: &str,
    operator: Option<&str>,
) -> Result<i64, Error> {
    let tx = db.begin().await?;
    // Lock the SKU's stock row first, so that concurrent requests with the same idempotency key run one at a time.
    let Some(available) = store::stock::lock(&tx, &[sku.clone()].into()).await?.get(sku).copied() else {
        return Err(Error::NoSku(sku.clone()));
    };

    let restock = store::restocks::Model { idempotency_key: key.to_owned(), sku: sku.0.clone(), quantity };
    if !store::restocks::insert(&tx, restock.clone()).await? {
        let is_repeat = store::restocks::find(&tx, key).await? == Some(restock);
        return if is_repeat { Ok(available) } else { Err(Error::KeyReused) };
    }

    let available = available.saturating_add(quantity.into());
    store::stock::set_one(&tx, sku, available).await?;
    if let Some(operator) = operator {
        database::audit::record(&tx, operator, "restock", &format!("{quantity} x {}", sku.0)).await?;
    }
    tx.commit().await?;
    Ok(available)
}
