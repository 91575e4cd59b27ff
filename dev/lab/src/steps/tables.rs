//! The steps of the lab tutorial that create and query the services' databases.

use local_dev::local::State;
use operations::{
    connect,
    shop::{DATABASES, INVENTORY, ORDERS, existing_databases},
};

use crate::service_process::run_once;

/// Creates the missing databases and runs each service's migrations.
pub(crate) async fn db_init(state: &State) -> anyhow::Result<()> {
    let url = state.postgres_url()?;
    let (admin, existing) = (connect(url).await?, existing_databases(url).await?);
    for name in DATABASES.iter().filter(|name| !existing.iter().any(|found| found == *name)) {
        admin.batch_execute(&format!("create database {name}")).await?;
    }

    // Each database has the name of its service.
    for database in DATABASES {
        let url = ("BREW__DATABASE__URL", state.database_url(database)?);
        run_once(&database.replace('_', "-"), &["migrate"], url).await?;
    }
    Ok(())
}

pub(crate) async fn db_count(state: &State) -> anyhow::Result<i64> {
    query_count(state, ORDERS, "select count(*) from orders").await
}

pub(crate) async fn outbox_count(state: &State) -> anyhow::Result<i64> {
    Ok(outbox::admin::status(&state.open(ORDERS).await?).await?.total)
}

pub(crate) async fn outbox_pending(state: &State) -> anyhow::Result<i64> {
    Ok(outbox::admin::status(&state.open(ORDERS).await?).await?.pending)
}

pub(crate) async fn dup_count(state: &State) -> anyhow::Result<i64> {
    query_count(state, INVENTORY, "select count(*) from processed_outbox_ids").await
}

async fn query_count(state: &State, database: &str, query: &'static str) -> anyhow::Result<i64> {
    Ok(state.open(database).await?.query_one(query, &[]).await?.try_get(0)?)
}
