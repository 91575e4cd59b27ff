//! The service's tables, and the queries over them.

pub(crate) mod corrections;
pub(crate) mod reservations;
pub(crate) mod restocks;
pub(crate) mod stock;

use database::{Migration, migration};
use shop_service::recovery;

/// Returns all migrations of this service's database.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    let mut all = outbox::migrations("inventory-service");
    all.extend(inbox::migrations());
    all.push(migration!("inventory_service", "0001_create_stock"));
    all.push(migration!("inventory_service", "0002_commit_and_release"));
    all.push(migration!("inventory_service", "0003_no_look_ups_a_line"));
    all.extend(recovery::migrations());
    all.push(migration!("inventory_service", "0004_create_stock_corrections"));
    all.extend(database::audit::migrations());
    all
}
