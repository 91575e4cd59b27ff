//! Leases the stored provider calls that are due to be sent. No other replica takes a call during its lease.

use std::time::Duration;

use shop_service::recovery::restore::Fence;
use sea_orm::{DatabaseConnection, DbErr};
use shop_service::internal::Sweep;

pub use crate::store::calls::{Call, Pick};
use crate::{
    Error,
    store::calls::{self, Leased, Orders},
};

/// Leases one provider call that is due. `pick` selects the call, and the lease lasts at least `lease`. Returns `None`
/// if no call is due. When the lease ends, any replica may repeat the call with the same idempotency key and body.
///
/// # Errors
/// Returns an error if the query fails.
pub async fn take_call(db: &DatabaseConnection, pick: Pick, lease: Duration) -> Result<Option<Call>, Error> {
    let mut leased = calls::lease_due(Fence::Optional, db, pick, lease, 1, Orders::Except(&[])).await?;
    Ok(leased.pop().map(|leased| leased.call))
}

/// Leases up to `limit` due calls. A call whose row the database refuses to change is skipped.
pub(crate) async fn take_calls(
    db: &DatabaseConnection,
    sweep: &mut Sweep,
    pick: Pick,
    lease: Duration,
    limit: usize,
) -> Result<Vec<Leased>, DbErr> {
    let skipped = sweep.skipped();
    match calls::lease_due(Fence::Required, db, pick, lease, limit, Orders::Except(&skipped)).await {
        Err(error) if Sweep::can_bisect(&error) => sweep.begin(calls::due_orders(db, &skipped, limit).await?),
        leased => return leased,
    }

    let mut leased = Vec::new();
    while let Some(part) = sweep.next_part() {
        match calls::lease_due(Fence::Required, db, pick, lease, part.len(), Orders::Only(&part)).await {
            Ok(calls) => leased.extend(calls),
            Err(error) => sweep.record_failure(part, error)?,
        }
    }
    Ok(leased)
}
