//! Guesses a bridge's mapping from a table's column names.

use tokio_postgres::Client;

use crate::Error;

/// A row of `suggest.sql`.
pub struct Guess {
    /// The arguments of `outbox-publisher bridge`.
    pub arguments: Vec<String>,
    /// One of these columns may mean that a row must not be sent.
    pub unused_columns: Vec<String>,
}

/// Returns a guess for each table that looks like an outbox.
pub async fn guesses(client: &Client) -> Result<Vec<Guess>, Error> {
    let rows = client.query_typed(include_str!("../../sql/bridge/suggest.sql"), &[]).await?;
    rows.iter()
        .map(|row| {
            Ok(Guess { arguments: row.try_get("arguments")?, unused_columns: row.try_get("unused_columns")? })
        })
        .collect()
}
