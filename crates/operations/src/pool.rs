//! Keeps one Postgres connection for each database, and shares it among the outboxes in that database's schemas.

use std::time::{Duration, Instant};

use database::ConnectionString;
use tokio_postgres::Client;

use crate::{Database, Error, Result};

/// After a failed connection attempt, the other schemas of that database fail at once for this long. Otherwise each of
/// them would wait for its own timeout.
const FAILURE_KEPT_FOR: Duration = Duration::from_secs(1);

/// Reusable connections for reading many outboxes one after another.
#[derive(Default)]
pub struct Pool {
    /// The key is a connection string without its schema.
    slots: Vec<(ConnectionString, Slot)>,
}

enum Slot {
    Idle { client: Client, schema: Option<String> },
    Failed { at: Instant, why: String },
}

impl Pool {
    /// Returns a connection to `database`. Call [`Self::give_back`] only after success, so that a connection that has
    /// failed or timed out is closed.
    pub async fn take(&mut self, database: &Database) -> Result<Client> {
        let (key, wanted) = key_and_schema(database)?;
        let slot = self.slots.iter().position(|(known, _)| *known == key);
        match (slot.map(|index| self.slots.swap_remove(index).1), &wanted) {
            (Some(Slot::Failed { at, why }), _) if at.elapsed() < FAILURE_KEPT_FOR => {
                self.slots.push((key, Slot::Failed { at, why: why.clone() }));
                return Err(Error::Unfinished(why));
            }
            (Some(Slot::Idle { client, .. }), _) if client.is_closed() => {}
            (Some(Slot::Idle { client, schema }), _) if schema == wanted => return Ok(client),
            // The search path must not be changed behind a pooler, where other clients would inherit it.
            (Some(Slot::Idle { client, .. }), Some(schema))
                if outbox::connection::is_direct(&client).await? =>
            {
                outbox::shared::use_schema(&client, schema).await?;
                return Ok(client);
            }
            _ => {}
        }
        database.open().await.inspect_err(|error| {
            self.slots.push((key, Slot::Failed { at: Instant::now(), why: telemetry::chain(error) }));
        })
    }

    /// Like [`Self::take`], but returns `None` if the database has only an inbox, and fails if the outbox lacks a
    /// migration.
    pub(crate) async fn take_outbox(&mut self, database: &Database) -> Result<Option<Client>> {
        let client = self.take(database).await?;
        if outbox::install::is_inbox_only(&client).await? {
            self.give_back(database, client);
            return Ok(None);
        }
        outbox::install::require_current(&client).await?;
        Ok(Some(client))
    }

    /// Whether `a` and `b` differ at most in their schema.
    pub(crate) fn shares_connection(a: &Database, b: &Database) -> bool {
        matches!((key_and_schema(a), key_and_schema(b)), (Ok((a, _)), Ok((b, _))) if a == b)
    }

    /// Keeps `client`, which came from [`Self::take`] for the same `database`.
    pub fn give_back(&mut self, database: &Database, client: Client) {
        if let Ok((key, schema)) = key_and_schema(database) {
            self.slots.push((key, Slot::Idle { client, schema }));
        }
    }
}

fn key_and_schema(database: &Database) -> Result<(ConnectionString, Option<String>)> {
    let url: ConnectionString = database.url.parse()?;
    let schema = url.search_path_schema().map(str::to_owned);
    Ok((url.without_schema(), schema))
}
