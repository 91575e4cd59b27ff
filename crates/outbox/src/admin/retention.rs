//! Finds a replication slot that fills the server's disk, and a listener that fills its NOTIFY queue.

use tokio_postgres::Client;

use crate::Error;

/// Each field describes a problem and its fix.
#[derive(Clone)]
pub struct Retained {
    /// A replication slot of this database is far behind.
    pub wal: Option<String>,
    /// A listener is far behind.
    pub notifications: Option<String>,
}

/// Checks the lag of this database's replication slots, and the usage of the NOTIFY queue.
pub async fn retained(client: &Client) -> Result<Retained, Error> {
    let row = client.query_typed_one(include_str!("../../sql/retained.sql"), &[]).await?;
    Ok(Retained { wal: row.try_get("wal")?, notifications: row.try_get("notifications")? })
}
