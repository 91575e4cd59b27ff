//! The service's tables, with their sea-orm entities and queries.

pub(crate) mod menu;
pub(crate) mod open_orders;
pub(crate) mod order_lines;
pub(crate) mod orders;
pub(crate) mod pipeline;
pub(crate) mod restored;
pub(crate) mod sagas;

use database::Migration;

/// Returns all migrations of this service's database.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    let mut all = outbox::migrations("order-service");
    all.extend(inbox::migrations());
    all.push(Migration::new(
        "order_service_0001_create_orders",
        include_str!("../../migrations/0001_create_orders.up.sql"),
        include_str!("../../migrations/0001_create_orders.down.sql"),
    ));
    all.push(Migration::new(
        "order_service_0002_join_answers",
        include_str!("../../migrations/0002_join_answers.up.sql"),
        include_str!("../../migrations/0002_join_answers.down.sql"),
    ));
    all.push(Migration::new(
        "order_service_0003_oldest_confirmed",
        include_str!("../../migrations/0003_oldest_confirmed.up.sql"),
        include_str!("../../migrations/0003_oldest_confirmed.down.sql"),
    ));
    all.extend(recovery::migrations());
    all.push(Migration::new(
        "order_service_0004_never_reuse_numbers",
        include_str!("../../migrations/0004_never_reuse_numbers.up.sql"),
        include_str!("../../migrations/0004_never_reuse_numbers.down.sql"),
    ));
    all.push(Migration::new(
        "order_service_0005_create_pipeline_probe",
        include_str!("../../migrations/0005_create_pipeline_probe.up.sql"),
        include_str!("../../migrations/0005_create_pipeline_probe.down.sql"),
    ));
    all.extend(database::audit::migrations());
    all
}
