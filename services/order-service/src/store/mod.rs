//! The service's tables, with their sea-orm entities and queries.

pub(crate) mod menu;
pub(crate) mod open_orders;
pub(crate) mod order_lines;
pub(crate) mod orders;
pub(crate) mod pipeline;
pub(crate) mod restored;
pub(crate) mod sagas;

use database::{Migration, migration};
use events::OrderId;
use shop_service::recovery;

/// Returns all migrations of this service's database.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    let mut all = outbox::migrations("order-service");
    all.extend(inbox::migrations());
    all.push(migration!("order_service", "0001_create_orders"));
    all.push(migration!("order_service", "0002_join_answers"));
    all.push(migration!("order_service", "0003_oldest_confirmed"));
    all.extend(recovery::migrations());
    all.push(migration!("order_service", "0004_never_reuse_numbers"));
    all.push(migration!("order_service", "0005_create_pipeline_probe"));
    all.extend(database::audit::migrations());
    all.push(migration!("order_service", "0006_track_progress"));
    all
}

fn ids(orders: &[OrderId]) -> sea_orm::Value {
    Vec::from_iter(orders.iter().map(|id| id.0)).into()
}
