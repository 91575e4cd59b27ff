//! Counts the orders that are neither completed nor cancelled.

use sea_orm::{DatabaseConnection, DbErr, FromQueryResult};
use shop_service::statement;

/// Counts the pending and confirmed orders. Each of these two statuses has a partial index, so the cost does not depend
/// on the number of finished orders.
const CENSUS: &str = "
    select count(*) as open,
           (select (extract(epoch from max(answered_at)) * 1000)::bigint from pipeline_probe) as answered_at_ms,
           count(*) filter (where created_at > (select greatest(max(flowing_at), now() - interval '1 hour')
                                                  from pipeline_probe) - interval '1 minute') as backlog,
           count(*) filter (where id <= $1) as still_open,
           coalesce(max(id), 0) as newest_id
      from (select id, created_at from orders where status = 'pending'
             union all
            select id, created_at from orders where status = 'confirmed') open_orders";

#[derive(Clone, Copy, Default, FromQueryResult)]
pub(crate) struct Census {
    pub(crate) open: i64,
    /// When an order last got its second answer, by the database's clock.
    pub(crate) answered_at_ms: i64,
    /// The open orders that can delay new ones. An order that was over a minute old when events last passed through all
    /// services waits for an operator or for the provider instead. One hour is the limit, in case no probe passes.
    pub(crate) backlog: i64,
    /// The number of orders that were open at the previous count and are still open.
    pub(crate) still_open: i64,
    pub(crate) newest_id: i64,
}

pub(crate) async fn census(db: &DatabaseConnection, previous_newest_id: i64) -> Result<Census, DbErr> {
    Ok(Census::find_by_statement(statement(CENSUS, [previous_newest_id.into()]))
        .one(db)
        .await?
        .unwrap_or_default())
}
