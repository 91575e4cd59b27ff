//! Cancels orders whose stock or payment result is overdue.

use std::time::Duration;

use recovery::restore::Fence;
use sea_orm::DatabaseConnection;

use crate::{
    Error,
    app::transitions::{Transitions, save_transitions},
    domain::Input,
    store,
};

/// Maximum number of orders to cancel in one transaction.
const BATCH: i64 = 100;

/// Cancels up to 100 pending orders that are past their deadline, and appends `order.cancelled` to the outbox for
/// `topic`. Returns the number of cancelled orders. The function skips locked orders, so several tasks can run it at
/// once.
///
/// # Errors
/// Returns an error if a query fails. The transaction is then rolled back.
pub async fn expire_orders(db: &DatabaseConnection, topic: &str) -> Result<usize, Error> {
    expire_unless_stalled(Fence::Optional, db, topic, Duration::ZERO).await
}

/// Cancels up to [`BATCH`] overdue pending orders, and returns how many it cancelled. While events are not flowing
/// between the services, an overdue order is cancelled only when its age reaches `max_wait`.
pub(crate) async fn expire_unless_stalled(
    fence: Fence,
    db: &DatabaseConnection,
    topic: &str,
    max_wait: Duration,
) -> Result<usize, Error> {
    let tx = fence.begin(db).await?;
    let before = store::sagas::lock_overdue(&tx, BATCH, max_wait).await?;
    let mut after = before.clone();
    let mut transitions = Vec::new();
    for (order_id, locked) in &mut after {
        let steps = locked.saga.apply(Input::TimedOut)?;
        let (order_id, cause, trace) = (*order_id, "timed_out".to_owned(), locked.trace.clone());
        transitions.push(Transitions { order_id, steps, cause, event_id: None, trace });
    }
    save_transitions(&tx, topic, &before, &after, &transitions).await?;
    tx.commit().await?;
    Ok(transitions.len())
}
