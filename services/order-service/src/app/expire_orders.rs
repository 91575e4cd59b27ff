//! Cancels orders whose stock or payment result is overdue, and extends the deadlines after a stall.
//!
//! Both sweeps change each part of their orders in a savepoint, so a refused order stops no other.

use std::time::Duration;

use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr, TransactionTrait};
use shop_service::{Sweep, recovery::restore::Fence};

use crate::{Error, app::transitions::apply_to_all, domain::Input, store};

/// Maximum number of orders to cancel in one transaction.
const BATCH: i64 = 100;

/// Cancels up to 100 pending orders that are past their deadline, and appends `order.cancelled` to the outbox for
/// `topic`. Returns the number of cancelled orders. While events are not flowing between the services, an overdue order
/// is cancelled only when its age reaches `max_wait`.
///
/// The function skips locked orders, so several tasks can run it at once. It logs an order whose cancellation the
/// database refuses, and `sweep` skips that order for a while.
///
/// # Errors
/// Returns an error if the restore check has not passed, or if a query fails. The transaction is then rolled back.
pub async fn expire_orders(
    db: &DatabaseConnection,
    sweep: &mut Sweep,
    topic: &str,
    max_wait: Duration,
) -> Result<usize, Error> {
    let tx = Fence::Required.begin(db).await?;
    let overdue = store::sagas::lock_overdue(&tx, BATCH, max_wait, &sweep.skipped()).await?;

    let mut cancelled = 0;
    sweep.begin(overdue.keys().copied().collect());
    while let Some(part) = sweep.next_part() {
        let orders = part.iter().map(|id| (*id, overdue[id].clone())).collect();
        let savepoint = begin_savepoint(&tx).await?;
        let result = apply_to_all(&savepoint, topic, &orders, Input::TimedOut, "timed_out").await;
        end_savepoint(savepoint, result.is_ok()).await?;
        match result {
            Ok(()) => cancelled += part.len(),
            Err(error) => sweep.record_failure(part, error)?,
        }
    }

    tx.commit().await?;
    Ok(cancelled)
}

/// Records that events flow now, and extends the deadlines of the orders that have waited during a stall.
pub(crate) async fn end_stall(
    db: &DatabaseConnection,
    sweep: &mut Sweep,
    max_wait: Duration,
) -> Result<(), DbErr> {
    let tx = db.begin().await?;
    store::pipeline::record_flowing(&tx).await?;
    let unextended = store::pipeline::lock_unextended(&tx, &sweep.skipped()).await?;

    sweep.begin(unextended);
    while let Some(part) = sweep.next_part() {
        let savepoint = begin_savepoint(&tx).await?;
        let result = store::pipeline::extend_deadlines(&savepoint, &part, max_wait).await;
        end_savepoint(savepoint, result.is_ok()).await?;
        result.or_else(|error| sweep.record_failure(part, error))?;
    }

    tx.commit().await
}

async fn begin_savepoint(tx: &DatabaseTransaction) -> Result<DatabaseTransaction, DbErr> {
    // A deferred trigger would otherwise fail the commit, which names no order.
    tx.execute_unprepared("set constraints all immediate").await?;
    tx.begin().await
}

async fn end_savepoint(savepoint: DatabaseTransaction, has_succeeded: bool) -> Result<(), DbErr> {
    if has_succeeded { savepoint.commit().await } else { savepoint.rollback().await }
}
