//! Connects to Postgres.

use std::time::Duration;

use database::ConnectionString;
use tokio_postgres::{Client, Transaction};

use crate::{Error, Result};

/// Returns `url` with its database name replaced by `database`.
pub fn database_url(url: &str, database: &str) -> Result<String> {
    let url = url.trim();
    let parsed: ConnectionString = url.parse()?;
    let old = format!("/{}", parsed.get("dbname").unwrap_or_default());
    // Build several candidate connection strings, and use the first correct one. A candidate is correct if it has the
    // new database name and every other setting is unchanged. The first candidate replaces the URL's path, which keeps
    // the URL simple. The other candidates append a `dbname` parameter, which overrides an earlier name in both URL and
    // key=value syntax.
    let forms = [
        url.replace(&old, &format!("/{database}")),
        format!("{url}?dbname={database}"),
        format!("{url}&dbname={database}"),
        format!("{url} dbname={database}"),
    ];
    let wanted = parsed.with_database(database);
    forms
        .into_iter()
        .find(|form| form.parse().as_ref() == Ok(&wanted))
        .ok_or_else(|| Error::Invalid("cannot change the database in the URL".to_owned()))
}

/// Begins a read-only transaction for a bounded search. The settings make Postgres use the indexes and one
/// CPU core, and give up instead of waiting for a lock.
pub(crate) async fn begin_search(client: &mut Client) -> Result<Transaction<'_>> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute(
        "set local transaction read only; set local statement_timeout = '15s'; set local lock_timeout = '1s';
         set local enable_seqscan = off; set local jit = off; set local max_parallel_workers_per_gather = 0",
    )
    .await?;
    Ok(tx)
}

/// Connects to Postgres, with a connect timeout of five seconds.
pub async fn connect(url: &str) -> Result<Client> {
    const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
    const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

    #[expect(
        clippy::disallowed_methods,
        reason = "a command can run for long, and the console limits each read"
    )]
    let log_in = outbox::connection::connect_to(url, |config| {
        config.connect_timeout(CONNECT_TIMEOUT).application_name("brew");
    });
    let (client, connection) = tokio::time::timeout(LOGIN_TIMEOUT, log_in)
        .await
        .map_err(|_| outbox::Error::Silent(LOGIN_TIMEOUT))??;
    // The task's result can be ignored: if the connection fails, the client's next query returns an error.
    tokio::spawn(connection);
    Ok(client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_url_replaces_the_database_name_and_keeps_the_other_connection_settings() {
        let url = |text| database_url(text, "orders").unwrap();
        assert_eq!(url("postgres://u:p@h:1/postgres"), "postgres://u:p@h:1/orders");
        assert_eq!(url("host=h dbname=x"), "host=h dbname=x dbname=orders");
        assert_eq!(url("postgres://x:a?b@h/x"), "postgres://x:a?b@h/x?dbname=orders");
        let query = "?sslmode=verify-full&sslrootcert=/etc/brew/ca.crt";
        assert_eq!(url(&format!("postgres://u:p@h:1/x{query}")), format!("postgres://u:p@h:1/orders{query}"));
    }
}
