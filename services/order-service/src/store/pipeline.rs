//! Table `pipeline_probe`.

use std::time::Duration;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, TransactionTrait};

use super::statement;

/// A gap of more than five seconds between two probes is a stall. Locks orders by id, as the consumer does.
const EXTEND_DEADLINES: &str = "
    with stalled as (
        select id, now() - greatest(flowing_at, created_at) as stall
          from orders, pipeline_probe
         -- The inner query must use the partial index, and the outer one the primary key.
         where status not in ('confirmed', 'completed', 'cancelled')
           and id = any (array(select id from orders, pipeline_probe
                                where status = 'pending'
                                  and greatest(flowing_at, created_at) < now() - interval '5 seconds'))
         order by id
           for update of orders)
    update orders
       set answer_due_at = greatest(answer_due_at, least(answer_due_at + stall, created_at + make_interval(secs => $1)))
      from stalled
     where orders.id = stalled.id";

/// Records that events are flowing now. If that ends a stall, extends the deadlines of pending orders by the stall's
/// length, up to `max_wait` after their creation.
pub(crate) async fn record_flowing(db: &DatabaseConnection, max_wait: Duration) -> Result<(), DbErr> {
    let tx = db.begin().await?;
    tx.execute_unprepared("select from pipeline_probe for update").await?;
    tx.execute_raw(statement(EXTEND_DEADLINES, [max_wait.as_secs_f64().into()])).await?;
    tx.execute_unprepared("update pipeline_probe set flowing_at = greatest(flowing_at, now())").await?;
    tx.commit().await
}

/// Seconds since the last successful probe.
pub(crate) async fn stall_s(db: DatabaseConnection) -> Result<f64, DbErr> {
    let sql = "select extract(epoch from now() - flowing_at)::float8 from pipeline_probe";
    db.query_one_raw(statement(sql, [])).await?.map_or(Ok(0.0), |row| row.try_get_by_index(0))
}
