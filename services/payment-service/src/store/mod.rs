//! The service's tables, and the queries over them.

pub(crate) mod calls;
pub(crate) mod payments;

use database::{Migration, migration};
use shop_service::recovery;

/// Returns all migrations of this service's database.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    let mut all = outbox::migrations("payment-service");
    all.extend(inbox::migrations());
    all.push(migration!("payment_service", "0001_create_payments"));
    all.push(migration!("payment_service", "0002_calls_once"));
    all.extend(recovery::migrations());
    all.push(migration!("payment_service", "0003_restored_payments"));
    all.push(migration!("payment_service", "0004_find_stuck_calls"));
    all
}
