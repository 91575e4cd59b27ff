//! Leases the next provider call that is due.

use std::time::Duration;

use sea_orm::DatabaseConnection;

use crate::{Error, store};

pub use store::calls::{Call, Pick};

/// Leases one due call, chosen by `pick`, for at least `lease`. Returns `None` if no call is due. When the lease ends,
/// another worker may repeat the call with the same idempotency key and body.
///
/// # Errors
/// Returns an error if the query fails.
pub async fn take_call(db: &DatabaseConnection, pick: Pick, lease: Duration) -> Result<Option<Call>, Error> {
    Ok(store::calls::lease_due(recovery::restore::Fence::Optional, db, pick, lease, 1)
        .await?
        .pop()
        .map(|leased| leased.call))
}
