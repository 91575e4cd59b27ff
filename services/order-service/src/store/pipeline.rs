//! Tables `pipeline_probe` and `deadline_extensions`. `sweeper.rs` defines the pipeline and its stalls. Also reads the
//! state of the service's own outbox.

use std::time::Duration;

use events::OrderId;
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr};
use shop_service::statement;

use super::ids;

/// A stall is a gap of more than five seconds between two calls of [`record_flowing`].
const RECORD_FLOWING: &str = "
    select from pipeline_probe for update;

    insert into deadline_extensions as earlier (order_id, stall)
    select id, now() - greatest(flowing_at, created_at)
      from orders, pipeline_probe
     where status = 'pending' and greatest(flowing_at, created_at) < now() - interval '5 seconds'
        on conflict (order_id) do update set stall = earlier.stall + excluded.stall;

    update pipeline_probe set flowing_at = greatest(flowing_at, now())";

const LOCK_UNEXTENDED: &str = "
    select id from orders
     where id = any (array(select order_id from deadline_extensions where order_id <> all ($1::bigint[])))
       for update skip locked";

const EXTEND_DEADLINES: &str = "
    with taken as (delete from deadline_extensions where order_id = any ($1::bigint[]) returning order_id, stall)
    update orders
       set answer_due_at = greatest(answer_due_at, least(answer_due_at + stall, created_at + make_interval(secs => $2)))
      from taken
     -- With `status = 'pending'`, the planner could use the partial index instead of the primary key.
     where id = order_id and status not in ('confirmed', 'completed', 'cancelled')";

/// Skips the row if it is locked, because the other transaction records the same or holds the lock only briefly. The
/// interval limits dead row versions.
const RECORD_ANSWER: &str = "
    update pipeline_probe set answered_at = clock_timestamp()
     where only_row = (select only_row from pipeline_probe
                        where answered_at not between clock_timestamp() - interval '0.25 seconds' and clock_timestamp()
                          for update skip locked)";

/// Records that events flow now. If that ends a stall, stores an extension for each order that has waited during it.
pub(crate) async fn record_flowing(tx: &DatabaseTransaction) -> Result<(), DbErr> {
    tx.execute_unprepared(RECORD_FLOWING).await.map(drop)
}

/// Locks the orders that have a stored extension, apart from `skipped` and the locked ones.
pub(crate) async fn lock_unextended(
    tx: &DatabaseTransaction,
    skipped: &[OrderId],
) -> Result<Vec<OrderId>, DbErr> {
    let rows = tx.query_all_raw(statement(LOCK_UNEXTENDED, [ids(skipped)])).await?;
    rows.iter().map(|row| row.try_get("", "id").map(OrderId)).collect()
}

/// Adds the stored extensions of `orders` to their deadlines, up to an age of `max_wait`.
pub(crate) async fn extend_deadlines(
    tx: &DatabaseTransaction,
    orders: &[OrderId],
    max_wait: Duration,
) -> Result<(), DbErr> {
    tx.execute_raw(statement(EXTEND_DEADLINES, [ids(orders), max_wait.as_secs_f64().into()])).await.map(drop)
}

/// Records that an order has got its second answer.
pub(crate) async fn record_second_answer(tx: &DatabaseTransaction) -> Result<(), DbErr> {
    tx.execute_raw(statement(RECORD_ANSWER, [])).await.map(drop)
}

/// Returns the seconds since order-service last confirmed that events flow through the pipeline.
pub(crate) async fn stall_s(db: DatabaseConnection) -> Result<f64, DbErr> {
    let sql = "select extract(epoch from now() - flowing_at)::float8 from pipeline_probe";
    shop_service::query_seconds(&db, sql).await
}

/// Whether the service's outbox is paused, or no publisher has announced itself for ten seconds.
pub(crate) async fn is_outbox_stopped(db: &DatabaseConnection) -> Result<bool, DbErr> {
    let sql = "
        select where exists (select from outbox_control where paused_at is not null)
                  or not exists (select from outbox_replicas where seen_at > now() - interval '10 seconds')";
    Ok(db.query_one_raw(statement(sql, [])).await?.is_some())
}
