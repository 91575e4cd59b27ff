//! The query helper that the database checks of `doctor` share.

/// Runs a query that returns one text column, and returns its values.
pub(super) async fn texts(client: &tokio_postgres::Client, sql: &str) -> Result<Vec<String>, outbox::Error> {
    Ok(client.query_typed(sql, &[]).await?.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?)
}
