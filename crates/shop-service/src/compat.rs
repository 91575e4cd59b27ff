//! The transaction behind the released `apply_orders` and `apply_answers`. The running services do not use it.

use events::{Envelope, Event};
use inbox::{Accepted, Arrival};
use crate::recovery::restore::Fence;
use sea_orm::{DatabaseConnection, DatabaseTransaction, DbErr};
use telemetry::spans::statements_under;

/// Passes the new events of `batch` to `apply`. Returns the inbox's result for each event, in batch order.
/// `apply` returns the transaction, because a closure that borrowed it would not be `Send`.
pub async fn apply_new<
    'a,
    E: From<DbErr> + From<inbox::Error>,
    F: Future<Output = Result<DatabaseTransaction, E>>,
>(
    db: &DatabaseConnection,
    consumer: &str,
    batch: &[(Arrival<'a>, &'a Event)],
    apply: impl FnOnce(DatabaseTransaction, Vec<(&'a Envelope, &'a Event)>) -> F,
) -> Result<Vec<Accepted>, E> {
    let mut tx = Fence::Optional.begin(db).await?;
    let arrivals = Vec::from_iter(batch.iter().map(|(arrival, _)| *arrival));
    let accepted = inbox::accept(&tx, consumer, inbox::Identity::OutboxRow, &arrivals).await?;

    let new = batch.iter().zip(&accepted).filter(|(_, accepted)| **accepted == Accepted::New);
    let events = Vec::from_iter(new.map(|((arrival, event), _)| (arrival.envelope, *event)));
    if let Some(&(first, _)) = events.first() {
        tx = statements_under(&first.trace, apply(tx, events)).await?;
    }
    tx.commit().await?;
    Ok(accepted)
}
