//! Recognises the shop's databases.

use std::time::Duration;

use operations::{
    Database,
    shop::{DATABASES, SERVICES, Servers},
};
use tokio_postgres::types::Type;

/// Some tables of each of the shop's services, in the order of [`SERVICES`].
const SHOP_TABLES: [&[&str]; 3] = [
    &["menu", "orders", "order_lines"],
    &["stock", "reservations", "reservation_lines"],
    &["payments", "gateway_calls"],
];

/// What a database holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    /// The search path has no outbox and no inbox.
    NoBrewTables,
    /// The outbox or inbox of a user's own application.
    Own,
    /// The tables of the shop's service at this position in [`SERVICES`], in the database of that name.
    Shop(usize),
}

pub(super) async fn contents(client: &tokio_postgres::Client) -> anyhow::Result<Contents> {
    let sql = "
        select current_database()::text as name,
               to_regclass('outbox_shard') is not null or to_regclass('processed_outbox_ids') is not null as has_brew,
               array(select name from unnest($1::text[]) name where to_regclass(name) is not null) as tables";
    let row = client.query_typed_one(sql, &[(&SHOP_TABLES.concat(), Type::TEXT_ARRAY)]).await?;
    if !row.try_get::<_, bool>("has_brew")? {
        return Ok(Contents::NoBrewTables);
    }
    let name: &str = row.try_get("name")?;
    let tables: Vec<&str> = row.try_get("tables")?;
    let is_service = |service: &usize| {
        DATABASES[*service] == name && SHOP_TABLES[*service].iter().all(|table| tables.contains(table))
    };
    Ok((0..SERVICES.len()).find(is_service).map_or(Contents::Own, Contents::Shop))
}

/// Whether one of the shop's databases exists, or has its own URL.
pub(super) async fn has_shop(client: &tokio_postgres::Client, servers: &Servers) -> anyhow::Result<bool> {
    let sql = "select from pg_database where datname = any ($1)";
    let found = client.query_typed(sql, &[(&DATABASES.as_slice(), Type::TEXT_ARRAY)]).await?;
    Ok(!found.is_empty() || !servers.overrides.is_empty())
}

/// Fails if a database that has one of the shop's names belongs to another application. A database that cannot be
/// reached passes, because the command reports that if it needs the database.
pub(super) async fn refuse_foreign_database(servers: &Servers, name: &str) -> anyhow::Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let url = servers.database_url(name)?;
    let read = async { contents(&operations::connect(&url).await?).await };
    if !servers.overrides.contains_key(name)
        && let Ok(Ok(Contents::Own)) = tokio::time::timeout(TIMEOUT, read).await
    {
        anyhow::bail!(
            "DATABASE_URL has no outbox or inbox, and the database {name} is not the shop's; correct DATABASE_URL"
        );
    }
    Ok(())
}

/// Returns the shop's databases, starting with that of the service at position `default` in [`SERVICES`].
pub(super) fn shop_databases(servers: &Servers, default: usize) -> anyhow::Result<Vec<Database>> {
    let database = |(name, database): (&str, _)| {
        anyhow::Ok(Database { name: name.to_owned(), url: servers.database_url(database)? })
    };
    let mut all = SERVICES.into_iter().zip(DATABASES).map(database).collect::<anyhow::Result<Vec<_>>>()?;
    all[..=default].rotate_right(1);
    Ok(all)
}
