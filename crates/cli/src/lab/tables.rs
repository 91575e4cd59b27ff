//! The lab's databases: one for each service.

use std::time::{Duration, Instant};

use anyhow::Context;
use tokio_postgres::Client;

use crate::local::State;

use super::service;

pub(crate) const ORDERS: &str = "order_service";
pub(crate) const INVENTORY: &str = "inventory_service";
pub(crate) const PAYMENTS: &str = "payment_service";
pub(crate) const GATEWAY: &str = "payment_gateway";

const ALL: [&str; 4] = [ORDERS, INVENTORY, PAYMENTS, GATEWAY];

/// Makes the databases that are not there, and runs each service's own migrations.
pub(crate) async fn db_init(state: &State) -> anyhow::Result<()> {
    let url = state.postgres_url()?;
    let (admin, there) = (connect(url).await?, databases(url).await?);
    for name in ALL.iter().filter(|name| !there.iter().any(|there| there == *name)) {
        admin.batch_execute(&format!("create database {name}")).await?;
    }
    service::migrate(state).await
}

/// Which of the databases are there.
pub(crate) async fn databases(url: &str) -> anyhow::Result<Vec<String>> {
    let find = "select datname::text from pg_database where datname = any($1) order by datname";
    let found = connect(url).await?.query(find, &[&ALL.as_slice()]).await?;
    Ok(found.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?)
}

/// Drops the databases that `db_init` makes.
pub(crate) async fn drop_databases(url: &str) -> anyhow::Result<()> {
    let admin = connect(url).await?;
    for name in ALL {
        admin.batch_execute(&format!("drop database if exists {name} with (force)")).await?;
    }
    Ok(())
}

pub(crate) async fn db_count(state: &State) -> anyhow::Result<i64> {
    number(state, ORDERS, "select count(*) from orders").await
}

pub(crate) async fn outbox_count(state: &State) -> anyhow::Result<i64> {
    Ok(outbox::status(&open(state, ORDERS).await?).await?.total)
}

pub(crate) async fn outbox_pending(state: &State) -> anyhow::Result<i64> {
    Ok(outbox::status(&open(state, ORDERS).await?).await?.pending)
}

pub(crate) async fn dup_count(state: &State) -> anyhow::Result<i64> {
    number(state, INVENTORY, "select count(*) from processed_outbox_ids").await
}

async fn number(state: &State, database: &str, query: &'static str) -> anyhow::Result<i64> {
    Ok(open(state, database).await?.query_one(query, &[]).await?.try_get(0)?)
}

/// A connection to one of the services' databases.
pub(crate) async fn open(state: &State, database: &str) -> anyhow::Result<Client> {
    let client = connect(&state.database_url(database)?).await;
    client.with_context(|| format!("cannot connect to database {database} (`make db-init` creates it)"))
}

/// `url` with another database.
pub(crate) fn database_url(url: &str, database: &str) -> anyhow::Result<String> {
    let url = url.trim();
    let parsed: ::database::ConnectionString = url.parse()?;
    let old = format!("/{}", parsed.get("dbname").unwrap_or_default());
    // A later `dbname` overrides an earlier one in any syntax. The first form keeps a plain URL plain.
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
        .context("cannot change the database in the URL")
}

pub(crate) async fn connect(url: &str) -> anyhow::Result<Client> {
    let (client, connection) = outbox::connect_to(url, |config| {
        config.connect_timeout(std::time::Duration::from_secs(5)).application_name("brew");
    })
    .await?;
    // Its error reaches whoever uses the client.
    tokio::spawn(connection);
    Ok(client)
}

/// Waits until the service of this database has compared it with Kafka.
pub(crate) async fn await_restore_check(client: &Client, limit: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + limit;
    while client.query_opt("select from restore_check where restore_check_passed()", &[]).await?.is_none() {
        anyhow::ensure!(
            Instant::now() < deadline,
            "the restore check has not passed after {limit:?}; check that the service and Kafka are running"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_database_is_changed() {
        let url = |text| database_url(text, "orders").unwrap();
        assert_eq!(url("postgres://u:p@h:1/postgres"), "postgres://u:p@h:1/orders");
        assert_eq!(url("host=h dbname=x"), "host=h dbname=x dbname=orders");
        assert_eq!(url("postgres://x:a?b@h/x"), "postgres://x:a?b@h/x?dbname=orders");
        let query = "?sslmode=verify-full&sslrootcert=/etc/brew/ca.crt";
        assert_eq!(url(&format!("postgres://u:p@h:1/x{query}")), format!("postgres://u:p@h:1/orders{query}"));
    }
}
