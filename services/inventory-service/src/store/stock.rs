//! Table `stock`.

use std::collections::BTreeSet;

use database::internal::TracedStatement;
use events::Sku;
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};

use crate::domain::Levels;

use super::statement;

const LOCK: &str = "select sku, available from stock where sku = any ($1::text[]) order by sku for update";

const READ: &str = "select sku, available from stock where sku = any ($1::text[])";

const SET: &str = "
update stock
   set available = level.available
  from unnest($1::text[], $2::bigint[]) as level(sku, available)
 where stock.sku = level.sku";

const LIST: &str = "select sku, available from stock order by sku";

const FIND: &str = "select available from stock where sku = $1";

const ADD: &str = "update stock set available = available + $2 where sku = $1";

/// Returns the available quantity of every SKU.
pub(crate) async fn list(db: &impl ConnectionTrait) -> Result<Levels, DbErr> {
    let rows = db.query_all_raw(statement(LIST, [])).await?;
    rows.iter().map(|row| Ok((Sku(row.try_get("", "sku")?), row.try_get("", "available")?))).collect()
}

/// Returns the available quantity of `sku`, or `None` if it is not stocked.
pub(crate) async fn find(db: &impl ConnectionTrait, sku: &Sku) -> Result<Option<i64>, DbErr> {
    let row = db.query_one_raw(statement(FIND, [sku.0.clone().into()])).await?;
    row.map(|row| row.try_get_by_index(0)).transpose()
}

/// Increases the available quantity of `sku`.
pub(crate) async fn add(tx: &DatabaseTransaction, sku: &Sku, quantity: i32) -> Result<(), DbErr> {
    tx.execute_raw(statement(ADD, [sku.0.clone().into(), i64::from(quantity).into()])).await.map(drop)
}

/// Reads the levels of `skus` without locking them, so a concurrent transaction can still change them.
pub(crate) async fn read(tx: &DatabaseTransaction, skus: &BTreeSet<Sku>) -> Result<Levels, DbErr> {
    levels(tx, READ, skus).await
}

/// Locks the rows of `skus` in SKU order, and returns their levels.
pub(crate) async fn lock(tx: &DatabaseTransaction, skus: &BTreeSet<Sku>) -> Result<Levels, DbErr> {
    levels(tx, LOCK, skus).await
}

async fn levels(tx: &DatabaseTransaction, sql: &str, skus: &BTreeSet<Sku>) -> Result<Levels, DbErr> {
    let skus: Vec<String> = skus.iter().map(|sku| sku.0.clone()).collect();
    let rows = tx.query_all_raw(statement(sql, [skus.into()])).traced("SELECT", "stock").await?;
    rows.iter().map(|row| Ok((Sku(row.try_get("", "sku")?), row.try_get("", "available")?))).collect()
}

/// Stores the stock levels in `after` that differ from `before`. The caller must have locked their rows.
pub(crate) async fn set(tx: &DatabaseTransaction, before: &Levels, after: &Levels) -> Result<(), DbErr> {
    let (skus, levels): (Vec<String>, Vec<i64>) = after
        .iter()
        .filter(|(sku, level)| before.get(sku) != Some(level))
        .map(|(sku, level)| (sku.0.clone(), *level))
        .unzip();
    if skus.is_empty() {
        return Ok(());
    }
    tx.execute_raw(statement(SET, [skus.into(), levels.into()])).traced("UPDATE", "stock").await.map(drop)
}
