//! Cancels orders whose stock or payment result is overdue, and extends the deadlines after a stall.
//!
//! Both sweeps change each part of their orders in a savepoint, so a refused order stops no other.

use std::{collections::BTreeMap, time::Duration};

use events::OrderId;
use shop_service::recovery::restore::Fence;
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr, TransactionTrait};
use shop_service::internal::Sweep;

use crate::{
    Error,
    app::transitions::{Transitions, save_transitions},
    domain::Input,
    store::{self, sagas::Locked},
};

/// Maximum number of orders to cancel in one transaction.
const BATCH: i64 = 100;

/// Cancels up to 100 pending orders that are past their deadline, and appends `order.cancelled` to the outbox for
/// `topic`. Returns the number of cancelled orders. The function skips locked orders, so several tasks can run it at
/// once. It logs and skips an order whose cancellation the database refuses.
///
/// # Errors
/// Returns an error if a query fails. The transaction is then rolled back.
pub async fn expire_orders(db: &DatabaseConnection, topic: &str) -> Result<usize, Error> {
    expire_unless_stalled(Fence::Optional, db, &mut Sweep::default(), topic, Duration::ZERO).await
}

/// Cancels up to [`BATCH`] overdue pending orders, and returns how many it cancelled. While events are not flowing
/// between the services, an overdue order is cancelled only when its age reaches `max_wait`.
pub(crate) async fn expire_unless_stalled(
    fence: Fence,
    db: &DatabaseConnection,
    sweep: &mut Sweep,
    topic: &str,
    max_wait: Duration,
) -> Result<usize, Error> {
    let tx = fence.begin(db).await?;
    let overdue = store::sagas::lock_overdue(&tx, BATCH, max_wait, &sweep.skipped()).await?;

    let mut cancelled = 0;
    sweep.begin(overdue.keys().copied().collect());
    while let Some(part) = sweep.next_part() {
        let orders = part.iter().map(|id| (*id, overdue[id].clone())).collect();
        let savepoint = begin_savepoint(&tx).await?;
        let result = time_out(&savepoint, topic, &orders).await;
        end_savepoint(savepoint, result.is_ok()).await?;
        match result {
            Ok(()) => cancelled += part.len(),
            Err(error) => sweep.record_failure(part, error)?,
        }
    }

    tx.commit().await?;
    Ok(cancelled)
}

async fn time_out(
    tx: &DatabaseTransaction,
    topic: &str,
    before: &BTreeMap<OrderId, Locked>,
) -> Result<(), Error> {
    let mut after = before.clone();
    let mut transitions = Vec::new();
    for (order_id, locked) in &mut after {
        transitions.push(Transitions {
            order_id: *order_id,
            steps: locked.saga.apply(Input::TimedOut)?,
            cause: "timed_out".to_owned(),
            event_id: None,
            trace: locked.trace.clone(),
        });
    }
    save_transitions(tx, topic, before, &after, &transitions).await
}

/// Records that events flow now, and extends the deadlines of the orders that have waited during a stall.
///
/// The two share a transaction, because a replica of version 1.5.0 ignores an extension that is only stored.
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
