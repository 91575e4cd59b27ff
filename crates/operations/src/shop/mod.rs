//! The coffee shop: its databases, consumers, gRPC clients and consistency checks.

pub mod client;
pub mod money;
pub mod reconcile;
pub mod verify;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use events::topic;
use messaging::KafkaOptions;
use tokio_postgres::Client;

use crate::{Error, Result, connect, database_url, error::Context};

/// order-service's database.
pub const ORDERS: &str = "order_service";
/// inventory-service's database.
pub const INVENTORY: &str = "inventory_service";
/// payment-service's database.
pub const PAYMENTS: &str = "payment_service";
/// The database of payment-gateway, which simulates the payment provider.
pub const GATEWAY: &str = "payment_gateway";
/// All of the shop's databases. The first three belong to the [`SERVICES`], in the same order.
pub const DATABASES: [&str; 4] = [ORDERS, INVENTORY, PAYMENTS, GATEWAY];

/// The services that have an outbox and an inbox.
pub const SERVICES: [&str; 3] = ["order-service", "inventory-service", "payment-service"];

/// Each pair is an event topic and a consumer that reads it. Every pair has its own dead letter topic.
pub const CONSUMERS: [(&str, &str); 4] = [
    (topic::ORDERS, "inventory-service"),
    (topic::ORDERS, "payment-service"),
    (topic::INVENTORY, "order-service"),
    (topic::PAYMENTS, "order-service"),
];

/// The addresses of a shop's Postgres and Kafka.
pub struct Servers {
    /// The URL of any database on the Postgres server.
    pub postgres: String,
    /// Separate URLs for any of the [`DATABASES`] that are on another server or that need other credentials.
    pub overrides: BTreeMap<&'static str, String>,
    /// The Kafka brokers and credentials.
    pub kafka: KafkaOptions,
}

impl Servers {
    /// The URL of one of the [`DATABASES`].
    pub fn database_url(&self, database: &str) -> Result<String> {
        self.overrides.get(database).cloned().map_or_else(|| database_url(&self.postgres, database), Ok)
    }

    /// Connects to one of the [`DATABASES`].
    pub async fn open(&self, database: &str) -> Result<Client> {
        let client = connect(&self.database_url(database)?).await;
        client.context(format!("cannot connect to database {database} (`make db-init` creates it)"))
    }
}

/// Lists the [`DATABASES`] that exist on the server at `url`.
pub async fn existing_databases(url: &str) -> Result<Vec<String>> {
    let find = "select array(select datname::text from pg_database where datname = any($1) order by datname)";
    Ok(connect(url).await?.query_one(find, &[&DATABASES.as_slice()]).await?.try_get(0)?)
}

/// Waits up to `limit` until a service has passed its restore check. In that check, the service compares its database
/// with Kafka, to find events that were lost in a database restore.
pub async fn await_restore_check(client: &Client, limit: Duration) -> Result<()> {
    let deadline = Instant::now() + limit;
    while client.query_opt("select from restore_check where restore_check_passed()", &[]).await?.is_none() {
        if Instant::now() >= deadline {
            return Err(Error::Unfinished(format!(
                "the restore check has not passed after {limit:?}; check that the service and Kafka are running"
            )));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Describes the provider calls of `order` that are not done. `payments` is payment-service's database.
#[doc(hidden)]
pub async fn open_calls(payments: &crate::Database, order: &str) -> Result<Vec<String>> {
    let sql = "
        select format('%s is %s after %s attempt(s): %s', operation, replace(state, 'stuck', 'set aside'), attempts,
                      coalesce(last_error, 'no response is stored, so read payment-service''s log'))
          from gateway_calls where order_id = $1 and state <> 'done' order by id";
    let rows = payments.open().await?.query(sql, &[&order]).await?;
    Ok(rows.iter().map(|row| row.try_get(0)).collect::<std::result::Result<_, _>>()?)
}
