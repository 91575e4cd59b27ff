//! Loads an earlier release's database dumps, and compares their rows before and after a migration.

use serde_json::Value;
use testkit::TestDatabase;

use crate::{fixture, postgres_url};

pub(crate) const ORDERS: &str = "order_service";
pub(crate) const INVENTORY: &str = "inventory_service";
pub(crate) const PAYMENTS: &str = "payment_service";
pub(crate) const GATEWAY: &str = "payment_gateway";
const ALL: [&str; 4] = [ORDERS, INVENTORY, PAYMENTS, GATEWAY];

/// Moves the deadlines of the dump's open orders into the future. These orders would otherwise time out as soon as
/// order-service starts.
const SHIFT_ORDERS: &str = "
    update orders set created_at = now(), answer_due_at = now() + interval '10 minutes'
     where status in ('pending', 'confirmed')";

/// Resets the times of the dump's pending calls to the payment provider. The authorization call is dated now, so
/// payment-service repeats it with its stored idempotency key. The capture call is dated two days ago. That exceeds
/// `gateway.key_retention_ms`, so the provider may have forgotten the call's key. Before repeating this call,
/// payment-service therefore asks the provider whether the capture took effect.
const SHIFT_CALLS: &str = "
    update gateway_calls
       set due_at = now(),
           first_tried_at = case operation when 'capture' then now() - interval '2 days' else now() end
     where state = 'pending'";

const TABLES: &str = "
    select oid::regclass::text from pg_class
     where relnamespace = 'public'::regnamespace and relkind in ('r', 'p') and not relispartition
       and relname <> 'seaql_migrations'";

pub(crate) fn database(name: &str) -> TestDatabase {
    let url = postgres_url();
    let (server, _) = url.rsplit_once('/').unwrap();
    TestDatabase { url: format!("{server}/{name}") }
}

/// Returns the first column of a query, which must be text.
pub(crate) async fn column(name: &str, query: &str) -> Vec<String> {
    let rows = database(name).client().await.query(query, &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

/// Creates the shop's four databases from the dumps of `release`. Then moves the stored deadlines relative to the
/// current time, so that the test's result does not depend on today's date.
pub(crate) async fn load(release: &str) {
    let admin = TestDatabase { url: postgres_url() }.client().await;
    for name in ALL {
        admin.batch_execute(&format!("create database {name} template template0")).await.unwrap();
        // Load the dump on a connection that is not used again, because the dump clears `search_path`.
        let dump = fixture(release, &format!("databases/{name}.sql"));
        database(name).client().await.batch_execute(&dump).await.unwrap();
    }
    database(ORDERS).client().await.batch_execute(SHIFT_ORDERS).await.unwrap();
    database(PAYMENTS).client().await.batch_execute(SHIFT_CALLS).await.unwrap();
}

/// The rows of one table at one moment.
pub(crate) struct TableSnapshot {
    database: &'static str,
    table: String,
    rows: Vec<Value>,
}

pub(crate) async fn snapshot() -> Vec<TableSnapshot> {
    let mut tables = Vec::new();
    for database in ALL {
        for table in column(database, TABLES).await {
            let rows = read_rows(database, &table).await;
            tables.push(TableSnapshot { database, table, rows });
        }
    }
    tables
}

impl TableSnapshot {
    /// Asserts that the table still has the snapshot's rows with the same values, and no other rows. The table may have
    /// gained columns.
    pub(crate) async fn assert_preserved(&self) {
        let Self { database, table, rows } = self;
        let current = read_rows(database, table).await;
        assert_eq!(current.len(), rows.len(), "row count of {table} in {database}");
        for row in rows {
            let columns = row.as_object().unwrap();
            let same = |other: &Value| columns.iter().all(|(name, value)| other.get(name) == Some(value));
            assert!(current.iter().any(same), "{table} in {database} lost or changed {row}");
        }
    }
}

async fn read_rows(database: &str, table: &str) -> Vec<Value> {
    let rows = column(database, &format!("select to_jsonb(t)::text from {table} t")).await;
    rows.iter().map(|row| serde_json::from_str(row).unwrap()).collect()
}
