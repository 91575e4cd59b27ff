//! Table `restocks`.
#![expect(unreachable_pub, reason = "SeaORM derives public items from the model")]

use sea_orm::{DatabaseTransaction, TryInsertResult, entity::prelude::*};

#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
#[sea_orm(table_name = "restocks")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub idempotency_key: String,
    pub sku: String,
    pub quantity: i32,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

/// Records a restock. Returns false if its idempotency key has already been used.
pub(crate) async fn insert(tx: &DatabaseTransaction, restock: Model) -> Result<bool, DbErr> {
    let inserted = Entity::insert(ActiveModel::from(restock)).on_conflict_do_nothing().exec(tx).await?;
    Ok(matches!(inserted, TryInsertResult::Inserted(_)))
}

pub(crate) async fn find(tx: &DatabaseTransaction, key: &str) -> Result<Option<Model>, DbErr> {
    Entity::find_by_id(key).one(tx).await
}
