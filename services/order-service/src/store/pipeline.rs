//! Table `pipeline_probe`, which records when `sweeper.rs` last confirmed that events flow through the pipeline. The
//! pipeline consists of all services, their outboxes and Kafka. Also reads the state of the service's own outbox.

use std::time::Duration;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, TransactionTrait};
use shop_service::internal::statement;

/// Extends the deadlines of pending orders by the time that each order spent waiting during a pipeline stall. A stall
/// is a gap of more than five seconds between two calls of [`record_flowing`]. This query cannot deadlock with the
/// Kafka consumer, because both lock the orders in ascending id order.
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

/// Records that events are flowing through the pipeline now. If the pipeline was stalled until now, also extends the
/// deadlines of pending orders by the stall's length. No deadline is extended beyond the order's creation time plus
/// `max_wait`.
pub(crate) async fn record_flowing(db: &DatabaseConnection, max_wait: Duration) -> Result<(), DbErr> {
    let tx = db.begin().await?;
    tx.execute_unprepared("select from pipeline_probe for update").await?;
    tx.execute_raw(statement(EXTEND_DEADLINES, [max_wait.as_secs_f64().into()])).await?;
    tx.execute_unprepared("update pipeline_probe set flowing_at = greatest(flowing_at, now())").await?;
    tx.commit().await
}

/// Returns the seconds since order-service last confirmed that events flow through the pipeline.
pub(crate) async fn stall_s(db: DatabaseConnection) -> Result<f64, DbErr> {
    let sql = "select extract(epoch from now() - flowing_at)::float8 from pipeline_probe";
    db.query_one_raw(statement(sql, [])).await?.map_or(Ok(0.0), |row| row.try_get_by_index(0))
}

/// Whether the service's outbox is paused, or no publisher has announced itself for ten seconds.
pub(crate) async fn is_outbox_stopped(db: &DatabaseConnection) -> Result<bool, DbErr> {
    let sql = "
        select where exists (select from outbox_control where paused_at is not null)
                  or not exists (select from outbox_replicas where seen_at > now() - interval '10 seconds')";
    Ok(db.query_one_raw(statement(sql, [])).await?.is_some())
}
