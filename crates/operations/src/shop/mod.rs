//! The coffee shop: its databases, consumers, gRPC clients and consistency checks.

mod calls;
pub mod client;
pub mod login;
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

pub use calls::open_calls;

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

    /// Like [`Self::open`], but fails if the service's outbox lacks a migration.
    async fn open_current(&self, database: &str) -> Result<Client> {
        let client = self.open(database).await?;
        outbox::install::require_current(&client).await.context(format!("database {database}"))?;
        Ok(client)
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
