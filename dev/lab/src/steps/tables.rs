//! The lab's databases: one for each service.

use operations::{
    connect,
    shop::{DATABASES, INVENTORY, ORDERS, existing_databases},
};

use crate::local::State;

use super::service;

/// Makes the databases that are not there, and runs each service's own migrations.
pub(crate) async fn db_init(state: &State) -> anyhow::Result<()> {
    let url = state.postgres_url()?;
    let (admin, there) = (connect(url).await?, existing_databases(url).await?);
    for name in DATABASES.iter().filter(|name| !there.iter().any(|there| there == *name)) {
        admin.batch_execute(&format!("create database {name}")).await?;
    }
    service::migrate(state).await
}

pub(crate) async fn db_count(state: &State) -> anyhow::Result<i64> {
    number(state, ORDERS, "select count(*) from orders").await
}

pub(crate) async fn outbox_count(state: &State) -> anyhow::Result<i64> {
    Ok(outbox::status(&state.open(ORDERS).await?).await?.total)
}

pub(crate) async fn outbox_pending(state: &State) -> anyhow::Result<i64> {
    Ok(outbox::status(&state.open(ORDERS).await?).await?.pending)
}

pub(crate) async fn dup_count(state: &State) -> anyhow::Result<i64> {
    number(state, INVENTORY, "select count(*) from processed_outbox_ids").await
}

async fn number(state: &State, database: &str, query: &'static str) -> anyhow::Result<i64> {
    Ok(state.open(database).await?.query_one(query, &[]).await?.try_get(0)?)
}
