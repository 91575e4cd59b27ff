//! Decides which databases and Kafka brokers an operator command connects to. The addresses come from environment
//! variables, from a publisher's settings file, or from the locally running shop.

use std::{collections::BTreeMap, path::PathBuf};

use anyhow::{Context, anyhow};
use cli_common::profile::{Addresses, Profile, shop_servers};
use config::{Config, Environment, File, FileFormat};
use database::ConnectionString;
use messaging::{KafkaOptions, parse_brokers};
use operations::{
    Database, Databases,
    shop::{DATABASES, SERVICES},
};
use outbox::shared::outbox_outside_search_path;
use secrecy::SecretString;
use serde::Deserialize;

#[derive(clap::Args)]
pub(crate) struct Target {
    #[command(flatten)]
    pub(crate) profile: Profile,
    /// Take the databases and the Kafka settings from this outbox-publisher settings file, and from BREW__ variables.
    #[arg(long)]
    pub(crate) config: Option<PathBuf>,
}

/// The part of the publisher's settings that the commands need.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PublisherSettings {
    kafka: Kafka,
    sources: BTreeMap<String, Source>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Kafka {
    brokers: Option<String>,
    max_message_bytes: Option<usize>,
    partitions: Option<usize>,
    client: BTreeMap<String, SecretString>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Source {
    url: String,
    direct_url: String,
}

/// Expands the schema patterns in `databases`. A URL with a pattern, such as `?schema=tenant_*`, becomes one entry for
/// each matching schema that has an outbox.
pub(crate) async fn own_databases(
    databases: impl IntoIterator<Item = Database>,
) -> anyhow::Result<Databases> {
    let mut all = Vec::new();
    for database in databases {
        all.extend(database.expand().await?);
    }
    anyhow::ensure!(!all.is_empty(), "no schema that matches the pattern has an outbox");
    Ok(Databases::Own(all))
}

/// Fails if the user seems to have left `?schema=` out of `DATABASE_URL`. The sign of this mistake is that some schema
/// of the database has an outbox. The check always passes if the shop's databases are on the same server.
async fn refuse_missing_schema(client: &tokio_postgres::Client) -> anyhow::Result<()> {
    let has_shop = "select exists (select from pg_database where datname = 'order_service')";
    if let Some(schema) = outbox_outside_search_path(client).await?
        && !client.query_typed_one(has_shop, &[]).await?.try_get::<_, bool>(0)?
    {
        anyhow::bail!("there is no outbox in the search path; add ?schema={schema} to DATABASE_URL");
    }
    Ok(())
}

impl Target {
    /// Returns the databases to operate on. With `--config`, these are the outboxes that the file lists. If the file
    /// lists none, `DATABASE_URL` is used. Without `--config`, the default is the shop's databases. But if
    /// `DATABASE_URL` points to a different database that has Brew's tables, that database is returned instead.
    pub(crate) async fn databases(&self) -> anyhow::Result<Databases> {
        if self.config.is_some() {
            let sources = self.settings()?.sources.into_iter().filter(|(name, _)| name != "_");
            let mut all = Vec::new();
            for (name, Source { url, direct_url }) in sources {
                let url = match (ConnectionString::schema_pattern(&url), direct_url.is_empty()) {
                    (_, true) => url,
                    (Some(pattern), false) => ConnectionString::with_schema(&direct_url, &pattern)?,
                    (None, false) => direct_url,
                };
                all.push(Database { name, url });
            }
            if all.is_empty() {
                let url = std::env::var("DATABASE_URL")
                    .context("--config names no source, and DATABASE_URL is not set")?;
                all.push(Database::at(&url)?);
            }
            return own_databases(all).await;
        }
        if let Ok(url) = std::env::var("DATABASE_URL") {
            if ConnectionString::schema_pattern(&url).is_some() {
                return own_databases([Database::at(&url)?]).await;
            }
            let is_own = "
                select (to_regclass('outbox_shard') is not null or to_regclass('processed_outbox_ids') is not null)
                       and current_database() not in ('order_service', 'inventory_service', 'payment_service')";
            match operations::connect(&url).await {
                Ok(client) if client.query_typed_one(is_own, &[]).await?.try_get(0)? => {
                    return Ok(Databases::Own(vec![Database::at(&url)?]));
                }
                Ok(client) => refuse_missing_schema(&client).await?,
                Err(error) if Addresses::find(&self.profile)?.is_none() => {
                    return Err(error).context("cannot connect to DATABASE_URL");
                }
                Err(_) => {}
            }
        }
        let servers = shop_servers(&self.profile)?;
        let database = |(name, database): (&str, _)| {
            Ok(Database { name: name.to_owned(), url: servers.database_url(database)? })
        };
        Ok(Databases::Shop(SERVICES.into_iter().zip(DATABASES).map(database).collect::<anyhow::Result<_>>()?))
    }

    /// Returns the Kafka options. With `--config`, the brokers come from that file, or else from `KAFKA_BROKERS`.
    /// Without `--config`, they come from the running shop or from `KAFKA_BROKERS`. If both are available, the shop's
    /// brokers are used only when `for_shop` is true.
    pub(crate) fn kafka(&self, for_shop: bool) -> anyhow::Result<KafkaOptions> {
        let Kafka { brokers, max_message_bytes, partitions, mut client } = self.settings()?.kafka;
        let shop = Addresses::find(&self.profile)?.and_then(|addresses| addresses.brokers);
        let given = std::env::var("KAFKA_BROKERS").ok();
        let brokers = match (&self.config, for_shop) {
            (Some(_), _) => brokers.or(given),
            (None, true) => shop.or(given),
            (None, false) => given.or(shop),
        };
        let brokers = brokers.context("Kafka's address is unknown; set KAFKA_BROKERS, or run `make up`")?;
        let defaults =
            KafkaOptions::new(parse_brokers(&brokers).map_err(|why| anyhow!("KAFKA_BROKERS: {why}"))?);
        client.remove("_");
        Ok(KafkaOptions {
            client,
            max_message_bytes: max_message_bytes.unwrap_or(defaults.max_message_bytes),
            partitions: partitions.unwrap_or(defaults.partitions),
            ..defaults
        })
    }

    fn settings(&self) -> anyhow::Result<PublisherSettings> {
        let files: Vec<_> =
            self.config.iter().map(|path| File::from(path.as_path()).format(FileFormat::Toml)).collect();
        let variables = settings::variables(std::env::vars())?.into_iter().collect();
        let environment = Environment::with_prefix("BREW").separator("__").source(Some(variables));
        let merged = Config::builder().add_source(files).add_source(environment).build();
        // Drop the parser's error, because it would quote the invalid line, which may contain a password.
        merged
            .and_then(Config::try_deserialize)
            .ok()
            .context("cannot read --config or the BREW__ variables; `outbox-publisher doctor` shows why")
    }
}
