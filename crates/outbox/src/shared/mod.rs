//! Lets a relay serve many outboxes in one database over a few shared connections. Each outbox has its own schema.

mod schemas;
mod sequences;

use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;

use crate::{
    Error, SessionOptions,
    connection::{configure_session, connect_for_relay},
};
pub use schemas::{Schemas, matching_schemas, outbox_outside_search_path};
pub use sequences::{Sequence, moved_sequences};

/// How long a shared connection waits for a lock. Without a limit, a few locked outboxes could occupy all connections.
pub(crate) const LOCK_TIMEOUT_SQL: &str = "lock_timeout = '1s'";

/// Opens a connection that several outboxes will use in turn.
pub async fn connect(options: &SessionOptions) -> Result<Client, Error> {
    let client = connect_for_relay(options).await?;
    configure_session(&client, &format!("set {LOCK_TIMEOUT_SQL}")).await?;
    Ok(client)
}

/// Points a shared connection at the outbox in `schema`. Postgres then plans the prepared statements again, for that
/// outbox's tables. The connection must be [direct](crate::connection::is_direct), and must not be in a transaction.
///
/// # Errors
/// Returns an error if the statement fails. The connection must then be dropped.
pub async fn use_schema(client: &Client, schema: &str) -> Result<(), Error> {
    let schema = escape_identifier(schema);
    Ok(client.batch_execute(&format!("set search_path = {schema}; set {LOCK_TIMEOUT_SQL}")).await?)
}
