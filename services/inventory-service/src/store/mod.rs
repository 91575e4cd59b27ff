//! The service's tables, and the queries over them.

pub(crate) mod corrections;
pub(crate) mod reservations;
pub(crate) mod restocks;
pub(crate) mod stock;

use database::Migration;

/// Returns all migrations of this service's database.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    let mut all = outbox::migrations("inventory-service");
    all.extend(inbox::migrations());
    all.push(Migration::new(
        "inventory_service_0001_create_stock",
        include_str!("../../migrations/0001_create_stock.up.sql"),
        include_str!("../../migrations/0001_create_stock.down.sql"),
    ));
    all.push(Migration::new(
        "inventory_service_0002_commit_and_release",
        include_str!("../../migrations/0002_commit_and_release.up.sql"),
        include_str!("../../migrations/0002_commit_and_release.down.sql"),
    ));
    all.push(Migration::new(
        "inventory_service_0003_no_look_ups_a_line",
        include_str!("../../migrations/0003_no_look_ups_a_line.up.sql"),
        include_str!("../../migrations/0003_no_look_ups_a_line.down.sql"),
    ));
    all.extend(recovery::migrations());
    all.push(Migration::new(
        "inventory_service_0004_create_stock_corrections",
        include_str!("../../migrations/0004_create_stock_corrections.up.sql"),
        include_str!("../../migrations/0004_create_stock_corrections.down.sql"),
    ));
    all.extend(database::audit::migrations());
    all
}
