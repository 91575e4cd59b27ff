//! Recognises the shop's databases.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::join_all;
use local_dev::{local::State, profile::Profile};
use operations::{
    Database, Databases,
    shop::{DATABASES, SERVICES, Servers},
};
use outbox::shared::outbox_outside_search_path;
use tokio_postgres::types::Type;

use super::urls::is_same_server;

/// Some tables of each of the shop's services, in the order of [`SERVICES`].
const SHOP_TABLES: [&[&str]; 3] = [
    &["menu", "orders", "order_lines"],
    &["stock", "reservations", "reservation_lines"],
    &["payments", "gateway_calls"],
];

/// What a database holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contents {
    /// The search path has no outbox and no inbox.
    NoBrewTables,
    /// The outbox or inbox of a user's own application.
    Own,
    /// The tables of the shop's service at this position in [`SERVICES`], in the database of that name.
    Shop(usize),
}

async fn contents(client: &tokio_postgres::Client) -> anyhow::Result<Contents> {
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
async fn has_shop(client: &tokio_postgres::Client, servers: &Servers) -> anyhow::Result<bool> {
    let sql = "select from pg_database where datname = any ($1)";
    let found = client.query_typed(sql, &[(&DATABASES.as_slice(), Type::TEXT_ARRAY)]).await?;
    Ok(!found.is_empty() || !servers.overrides.is_empty())
}

/// Fails if a database that has one of the shop's names belongs to another application. A database that cannot be
/// reached passes, because the command reports that if it needs the database.
async fn refuse_foreign_database(servers: &Servers, name: &str) -> anyhow::Result<()> {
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

/// Returns the shop's databases. The first is that of `SERVICES[default]`.
pub(super) fn shop_databases(servers: &Servers, default: usize) -> anyhow::Result<Vec<Database>> {
    let database = |(name, database): (&str, _)| {
        anyhow::Ok(Database { name: name.to_owned(), url: servers.database_url(database)? })
    };
    let mut all = SERVICES.into_iter().zip(DATABASES).map(database).collect::<anyhow::Result<Vec<_>>>()?;
    all[..=default].rotate_right(1);
    Ok(all)
}

/// Returns the database at `url` if it has Brew's tables. If it is one of the shop's, the shop's other databases
/// follow it. A database without Brew's tables only tells which server has the shop.
pub(super) async fn databases_at(url: &str, profile: &Profile) -> anyhow::Result<Databases> {
    let shop = State::found(profile)?.unwrap_or_default();
    let is_shop_server = shop.postgres_url().is_ok_and(|shop_url| is_same_server(shop_url, url));
    let mut default = 0;
    match operations::connect(url).await {
        Ok(client) => match contents(&client).await? {
            Contents::Shop(service) if is_shop_server => {
                let mut all = shop_databases(&shop.servers()?, service)?;
                if !shop.from_environment {
                    url.clone_into(&mut all[0].url);
                }
                return Ok(Databases::Shop(all));
            }
            Contents::Shop(_) | Contents::Own => return Ok(Databases::Own(vec![Database::at(url)?])),
            Contents::NoBrewTables => {
                if let Some(schema) = outbox_outside_search_path(&client).await? {
                    anyhow::bail!(
                        "there is no outbox in the search path; add ?schema={schema} to DATABASE_URL"
                    );
                }
                anyhow::ensure!(
                    is_shop_server && has_shop(&client, &shop.servers()?).await?,
                    "DATABASE_URL has no outbox or inbox; install them with `brewctl migrate --inbox`"
                );
            }
        },
        // An operator's role may lack CONNECT on the maintenance database, and one service's database may be down.
        Err(error) => {
            let name = Database::at(url)?.name;
            match DATABASES[..SERVICES.len()].iter().position(|database| *database == name) {
                Some(service) if is_shop_server => default = service,
                None if is_shop_server && is_maintenance_database(url) => {}
                _ => return Err(error).context("cannot connect to DATABASE_URL"),
            }
        }
    }
    let servers = shop.servers()?;
    let checks = DATABASES[..SERVICES.len()].iter().map(|name| refuse_foreign_database(&servers, name));
    // Wait for every check, so that the error always names the same database.
    join_all(checks).await.into_iter().collect::<anyhow::Result<()>>()?;
    Ok(Databases::Shop(shop_databases(&servers, default)?))
}

/// For the shop, `DATABASE_URL` usually names the server's maintenance database.
pub(crate) fn is_maintenance_database(url: &str) -> bool {
    Database::at(url).is_ok_and(|database| database.name == "postgres")
}

/// Adds the databases of the services in `BREW_ADDED_SERVICES`, if `databases` are the shop's.
pub(crate) fn with_added_services(mut databases: Databases) -> anyhow::Result<Databases> {
    let Databases::Shop(all) = &mut databases else { return Ok(databases) };
    let services = std::env::var("BREW_ADDED_SERVICES").unwrap_or_default();
    for name in services.split(',').map(str::trim).filter(|name| !name.is_empty()) {
        let is_new = name.ends_with("-service") && all.iter().all(|known| known.name != name);
        ensure!(
            is_new,
            "BREW_ADDED_SERVICES: {name} must end with -service, and differ from the other services"
        );
        let url = operations::database_url(&all[0].url, &name.replace('-', "_"))?;
        all.push(Database { name: name.to_owned(), url });
    }
    Ok(databases)
}
