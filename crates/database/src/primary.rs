//! Distinguishes the Postgres primary from a standby. sqlx does not support `target_session_attrs`.

use sea_orm::sqlx::{self, Executor, Row};

/// Checks that `server` accepts writes. Fails on a Postgres standby, and on any other read-only server.
pub(crate) async fn require(server: impl Executor<'_, Database = sqlx::Postgres>) -> Result<(), sqlx::Error> {
    match server.fetch_one("show transaction_read_only").await?.try_get(0)? {
        "off" => Ok(()),
        _ => Err(sqlx::Error::Configuration("the server is read-only, and Brew needs the primary".into())),
    }
}
