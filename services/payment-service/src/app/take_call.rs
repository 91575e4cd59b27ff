//! Takes the next call that is due.

use std::time::Duration;

use sea_orm::DatabaseConnection;

use crate::{Error, store};

pub use store::calls::{Call, Pick};

/// Takes the call that is due and `pick` says, for at least `lease`: after that another worker makes it again, with the
/// same key and bytes. None if none is due.
///
/// # Errors
/// The database's.
pub async fn take_call(db: &DatabaseConnection, pick: Pick, lease: Duration) -> Result<Option<Call>, Error> {
    Ok(store::calls::take(recovery::restore::Fence::Optional, db, pick, lease, 1)
        .await?
        .pop()
        .map(|leased| leased.call))
}
