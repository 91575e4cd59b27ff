//! Keeps the shop's services correct when a database is restored or events stop flowing.
//!
//! [`restore`] runs the **restore check**, which compares a database with Kafka. If the database has lost committed
//! transactions, the check rebuilds the lost data. [`progress`] lets order-service check that events are flowing, so
//! that an order does not time out merely because of an outage.

mod error;
mod participant;
pub mod progress;
pub mod restore;

use database::{Migration, migration};

pub use error::Error;
pub use participant::Participant;

/// The migrations for the restore check's tables.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    vec![migration!("recovery", "0001_create_restore_check")]
}
