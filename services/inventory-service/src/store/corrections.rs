//! Table `stock_corrections`. While reservations are rebuilt from Kafka after a database restore, this table
//! accumulates the resulting stock changes per SKU.

use events::Sku;
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};
use shop_service::statement;

use crate::domain::Levels;

/// Adds each SKU's amount in `changes` to that SKU's running total in `stock_corrections`.
pub(crate) async fn add(tx: &DatabaseTransaction, changes: Levels) -> Result<(), DbErr> {
    let sql = "
        insert into stock_corrections (sku, change) select * from unnest($1::text[], $2::bigint[])
            on conflict (sku) do update set change = stock_corrections.change + excluded.change";
    let (skus, changes): (Vec<String>, Vec<i64>) =
        changes.into_iter().map(|(sku, change)| (sku.0, change)).unzip();
    tx.execute_raw(statement(sql, [skus.into(), changes.into()])).await.map(drop)
}

/// Adds the totals in `stock_corrections` to table `stock`, and empties `stock_corrections`. If a stock level would
/// fall below zero, a restock must have been lost in the database restore. The level is then set to zero, and the
/// shortfall is recorded as a restock. Returns the shortfall of each such SKU.
pub(crate) async fn apply(tx: &DatabaseTransaction) -> Result<Levels, DbErr> {
    let lost_skus =
        "insert into stock (sku, available) select sku, 0 from stock_corrections on conflict do nothing";
    tx.execute_unprepared(lost_skus).await?;
    let sql = "
        with corrections as (delete from stock_corrections returning sku, change),
        levels as (
            select sku, available + change as level
              from stock join corrections using (sku) order by sku for update of stock),
        updated as (update stock set available = greatest(level, 0) from levels where stock.sku = levels.sku)
        insert into restocks (idempotency_key, sku, quantity)
        select 'recovered ' || gen_random_uuid(), sku, -level from levels where level < 0
        returning sku, quantity::bigint";
    let rows = tx.query_all_raw(statement(sql, [])).await?;
    rows.iter().map(|row| Ok((Sku(row.try_get("", "sku")?), row.try_get("", "quantity")?))).collect()
}
