//! Leases the next stored provider call that is due to be sent. No other replica takes the call during the lease.

use std::time::Duration;

use sea_orm::DatabaseConnection;

use crate::{Error, store};

pub use store::calls::{Call, Pick};

/// Leases one provider call that is due. `pick` selects the call, and the lease lasts at least `lease`. Returns `None`
/// if no call is due. When the lease ends, any replica may repeat the call with the same idempotency key and body.
///
/// # Errors
/// Returns an error if the query fails.
pub async fn take_call(db: &DatabaseConnection, pick: Pick, lease: Duration) -> Result<Option<Call>, Error> {
    Ok(store::calls::lease_due(recovery::restore::Fence::Optional, db, pick, lease, 1)
        .await?
        .pop()
        .map(|leased| leased.call))
}
