//! Table `stock`.
#![expect(unreachable_pub, reason = "SeaORM derives public items from the model")]

use std::collections::BTreeSet;

use database::TracedStatement;
use events::Sku;
use sea_orm::{ActiveValue, DatabaseTransaction, QueryOrder, QuerySelect, entity::prelude::*};
use shop_service::statement;

use crate::domain::Levels;

#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
#[sea_orm(table_name = "stock")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub sku: String,
    pub available: i64,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

const SET: &str = "
update stock
   set available = level.available
  from unnest($1::text[], $2::bigint[]) as level(sku, available)
 where stock.sku = level.sku";

/// Returns the available quantity of every SKU.
pub(crate) async fn list(db: &impl ConnectionTrait) -> Result<Levels, DbErr> {
    Entity::find().all(db).await.map(levels)
}

/// Returns the available quantity of `sku`, or `None` if it is not stocked.
pub(crate) async fn find(db: &impl ConnectionTrait, sku: &Sku) -> Result<Option<i64>, DbErr> {
    Ok(Entity::find_by_id(&sku.0).one(db).await?.map(|stock| stock.available))
}

/// Reads the levels of `skus` without locking them, so a concurrent transaction can still change them.
pub(crate) async fn read(tx: &DatabaseTransaction, skus: &BTreeSet<Sku>) -> Result<Levels, DbErr> {
    select(skus).all(tx).traced("SELECT", "stock").await.map(levels)
}

/// Locks the rows of `skus` in SKU order, and returns their levels.
pub(crate) async fn lock(tx: &DatabaseTransaction, skus: &BTreeSet<Sku>) -> Result<Levels, DbErr> {
    select(skus)
        .order_by_asc(Column::Sku)
        .lock_exclusive()
        .all(tx)
        .traced("SELECT", "stock")
        .await
        .map(levels)
}

/// The caller must have locked the row.
pub(crate) async fn set_one(tx: &DatabaseTransaction, sku: &Sku, available: i64) -> Result<(), DbErr> {
    let stock =
        ActiveModel { sku: ActiveValue::Unchanged(sku.0.clone()), available: ActiveValue::Set(available) };
    stock.update(tx).await.map(drop)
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

/// `eq_any` binds one array, so that batches of every size share a prepared statement.
fn select(skus: &BTreeSet<Sku>) -> Select<Entity> {
    Entity::find().filter(Column::Sku.eq_any(skus.iter().map(|sku| sku.0.clone())))
}

fn levels(rows: Vec<Model>) -> Levels {
    rows.into_iter().map(|stock| (Sku(stock.sku), stock.available)).collect()
}
