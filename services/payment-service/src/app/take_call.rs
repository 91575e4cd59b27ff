//! Leases the stored provider calls that are due to be sent. No other replica takes a call during its lease.

use std::time::Duration;

use sea_orm::{DatabaseConnection, DbErr};
use shop_service::Sweep;

use crate::store::calls::{self, Leased, Orders, Pick};

/// Leases up to `limit` due calls for at least `lease`. When a lease ends, any replica may repeat the call with the
/// same idempotency key and body. A call whose row the database refuses to change is skipped. No call is due until the
/// restore check has passed.
pub async fn take_calls(
    db: &DatabaseConnection,
    sweep: &mut Sweep,
    pick: Pick,
    lease: Duration,
    limit: usize,
) -> Result<Vec<Leased>, DbErr> {
    let skipped = sweep.skipped();
    match calls::lease_due(db, pick, lease, limit, Orders::Except(&skipped)).await {
        Err(error) if Sweep::can_bisect(&error) => sweep.begin(calls::due_orders(db, &skipped, limit).await?),
        leased => return leased,
    }

    let mut leased = Vec::new();
    while let Some(part) = sweep.next_part() {
        match calls::lease_due(db, pick, lease, part.len(), Orders::Only(&part)).await {
            Ok(calls) => leased.extend(calls),
            Err(error) => sweep.record_failure(part, error)?,
        }
    }
    Ok(leased)
}
