//! The list of live polling replicas.

use tokio_postgres::{Client, Error as DbError, error::SqlState, types::Type};
use uuid::Uuid;

use crate::{Error, Session};

/// A replica that has announced itself in the last ten seconds.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Replica {
    /// Random, and new at each start.
    pub id: Uuid,
    /// Its host name and process id.
    pub name: String,
    /// Its fraction of the recently published rows.
    pub share: f64,
}

/// The live replicas, ordered by id. Empty if the table is missing or this role may not read it.
///
/// # Errors
/// The database's.
pub async fn replicas(client: &Client) -> Result<Vec<Replica>, Error> {
    let rows = optional(client.query_typed(include_str!("../sql/replicas.sql"), &[]).await)?;
    rows.iter()
        .map(|row| {
            Ok(Replica { id: row.try_get("id")?, name: row.try_get("name")?, share: row.try_get("share")? })
        })
        .collect()
}

impl Session {
    /// Announces a replica that has published `rows` since its last announcement. Returns the live [`replicas`].
    ///
    /// # Errors
    /// The database's. The session must be dropped.
    pub async fn announce(&mut self, id: Uuid, name: &str, rows: i64) -> Result<Vec<Replica>, Error> {
        self.roll_back_claim().await?;
        let sql = include_str!("../sql/announce_replica.sql");
        optional(
            self.client
                .execute_typed(sql, &[(&id, Type::UUID), (&name, Type::TEXT), (&rows, Type::INT8)])
                .await,
        )?;
        replicas(&self.client).await
    }
}

/// Publishing must also work on the first release's schema and grants.
fn optional<T: Default>(result: Result<T, DbError>) -> Result<T, DbError> {
    match result.as_ref().map_err(DbError::code) {
        Err(Some(&SqlState::UNDEFINED_TABLE | &SqlState::INSUFFICIENT_PRIVILEGE)) => Ok(T::default()),
        _ => result,
    }
}
