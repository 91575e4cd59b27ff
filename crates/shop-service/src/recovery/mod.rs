//! Keeps the services of Brew's example shop correct when a database is restored or events stop flowing.
//!
//! [`restore`] runs the **restore check**, which compares a database with Kafka. If the database has lost committed
//! transactions, the check rebuilds the lost data. [`progress`] lets order-service check that events are flowing, so
//! that an order does not time out merely because of an outage.

mod error;
mod participant;
pub mod progress;
pub mod restore;

use database::{Migration, migration};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, QueryResult, Statement, Value};

pub use error::Error;
pub use participant::Service;

/// The migrations for the restore check's tables.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    vec![migration!("recovery", "0001_create_restore_check")]
}

/// Runs one statement with a client-side timeout, so that it cannot hang if the server becomes unreachable.
async fn query<const N: usize>(
    db: &impl ConnectionTrait,
    sql: &str,
    values: [Value; N],
) -> Result<Vec<QueryResult>, DbErr> {
    database::with_timeout(db.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)))
        .await
}
