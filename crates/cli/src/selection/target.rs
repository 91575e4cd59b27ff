//! Decides which databases and Kafka brokers an operator command connects to. The addresses come from environment
//! variables, a settings file, the locally running shop or `brewctl dev`.

use std::path::PathBuf;

use anyhow::{Context, anyhow};
use config::{Config, Environment, File, FileFormat};
use database::{ConnectionString, internal::url_from_environment};
use futures::future::join_all;
use local_dev::{
    dev::Running,
    profile::{Addresses, DEFAULT_PROFILE, Profile, shop_servers},
};
use messaging::{KafkaOptions, parse_brokers};
use operations::{
    Database, Databases,
    internal::Advisor,
    shop::{DATABASES, SERVICES},
};
use outbox::shared::outbox_outside_search_path;

use super::{
    rule::refuse_fallback,
    settings::{Kafka, Settings},
    shop::{Contents, contents, has_shop, refuse_foreign_database, shop_databases},
    urls::{is_same_server, require_among},
};

#[derive(clap::Args)]
pub(crate) struct Target {
    #[command(flatten)]
    pub(crate) profile: Profile,
    /// Take the databases and the Kafka settings from this publisher's or receiver's file, and from BREW__ variables.
    #[arg(long)]
    pub(crate) config: Option<PathBuf>,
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

impl Target {
    /// Returns the databases of `--config`, `DATABASE_URL` or the local shop, whichever comes first.
    pub(crate) async fn explicit_databases(&self) -> anyhow::Result<Option<Databases>> {
        if self.config.is_some() {
            return own_databases(self.configured_databases()?).await.map(Some);
        }
        if let Some(url) = url_from_environment() {
            return self.databases_at(&url).await.map(Some);
        }

        let Some(shop) = Addresses::find(&self.profile)? else { return Ok(None) };
        Ok(Some(Databases::Shop(shop_databases(&shop.into_servers()?, 0)?)))
    }

    /// Falls back from [`Self::explicit_databases`] to the `BREW__SOURCES__` variables, and then to `brewctl dev`.
    pub(crate) async fn databases(&self) -> anyhow::Result<Databases> {
        if let Some(databases) = self.explicit_databases().await? {
            let is_local_shop = self.config.is_none() && url_from_environment().is_none();
            if is_local_shop && let Some(database) = databases.all().first() {
                refuse_fallback(&database.url)?;
            }
            return Ok(databases);
        }

        let mut all = self.settings()?.source_databases()?;
        if all.is_empty() {
            let unknown =
                "no database is known; set DATABASE_URL, start `brewctl dev`, or run `make up` for the shop";
            let dev_url = Running::find().url.context(unknown)?;
            refuse_fallback(&dev_url)?;
            all.push(Database::at(&dev_url)?);
        }
        own_databases(all).await
    }

    /// An advisor that knows no sources, and therefore selects each database by its URL.
    pub(crate) fn advisor(&self) -> Advisor {
        let profile = Some(self.profile.profile.clone()).filter(|name| name != DEFAULT_PROFILE);
        Advisor { config: self.config.clone(), profile, ..Advisor::default() }
    }

    fn configured_databases(&self) -> anyhow::Result<Vec<Database>> {
        let settings = self.settings()?;
        let sources = settings.source_databases()?;
        if !sources.is_empty() {
            return Ok(sources);
        }

        let url = url_from_environment().unwrap_or(settings.database.url);
        anyhow::ensure!(!url.is_empty(), "--config names no source, and DATABASE_URL is not set");
        self.require_configured(&url, "DATABASE_URL and --config")?;
        Ok(vec![Database::at(&url)?])
    }

    pub(crate) fn is_receiver(&self) -> anyhow::Result<bool> {
        Ok(!self.settings()?.database.url.is_empty())
    }

    /// Fails if the settings name databases, and `url` is not among them. `conflict` names the two selectors.
    pub(crate) fn require_configured(&self, url: &str, conflict: &str) -> anyhow::Result<()> {
        let settings = self.settings()?;
        let sources = settings.sources.values().chain([&settings.database]);
        let mut urls = Vec::from_iter(sources.flat_map(|source| [&*source.url, &*source.direct_url]));
        urls.retain(|url| !url.is_empty());
        if urls.is_empty() { Ok(()) } else { require_among(url, &urls, conflict) }
    }

    /// Whether a publisher with these settings would read `DATABASE_URL`, as its source `default`.
    pub(crate) fn uses_default_source(&self) -> anyhow::Result<bool> {
        Ok(self.settings()?.source_databases()?.is_empty())
    }

    /// Returns the database at `url` if it has Brew's tables. If it is one of the shop's, the shop's other databases
    /// follow it. A database without Brew's tables only tells which server has the shop.
    async fn databases_at(&self, url: &str) -> anyhow::Result<Databases> {
        if ConnectionString::schema_pattern(url).is_some() {
            return own_databases([Database::at(url)?]).await;
        }
        let shop_url = Addresses::find(&self.profile)?.and_then(|addresses| addresses.postgres);
        let is_shop_server = shop_url.is_some_and(|shop_url| is_same_server(&shop_url, url));
        let mut default = 0;
        match operations::connect(url).await {
            Ok(client) => match contents(&client).await? {
                Contents::Shop(service) if is_shop_server => {
                    let mut all = shop_databases(&shop_servers(&self.profile)?, service)?;
                    if Addresses::from_environment().is_none() {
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
                        is_shop_server && has_shop(&client, &shop_servers(&self.profile)?).await?,
                        "DATABASE_URL has no outbox or inbox; install them with `brewctl migrate --inbox`"
                    );
                }
            },
            // An operator's role may lack CONNECT on the maintenance database, and one service's database may be down.
            Err(error) => {
                let name = Database::at(url)?.name;
                match DATABASES[..SERVICES.len()].iter().position(|database| *database == name) {
                    Some(service) if is_shop_server => default = service,
                    None if is_shop_server && name == "postgres" => {}
                    _ => return Err(error).context("cannot connect to DATABASE_URL"),
                }
            }
        }
        let servers = shop_servers(&self.profile)?;
        let checks = DATABASES[..SERVICES.len()].iter().map(|name| refuse_foreign_database(&servers, name));
        // Wait for every check, so that the error always names the same database.
        join_all(checks).await.into_iter().collect::<anyhow::Result<()>>()?;
        Ok(Databases::Shop(shop_databases(&servers, default)?))
    }

    /// Returns the Kafka options. With `--config`, the brokers come from that file, or else from `KAFKA_BROKERS`.
    /// Without `--config`, they come from the running shop or from `KAFKA_BROKERS`. If both are available, the shop's
    /// brokers are used only when `for_shop` is true. The `BREW__` variables and `brewctl dev` come last.
    pub(crate) fn kafka(&self, for_shop: bool) -> anyhow::Result<KafkaOptions> {
        self.kafka_or(for_shop, Running::find().brokers)
    }

    /// Like [`Self::kafka`], but never pairs the broker of `brewctl dev` with another database.
    pub(crate) fn kafka_for(&self, databases: &Databases) -> anyhow::Result<KafkaOptions> {
        let dev = Running::find();
        let is_dev = databases.all().first().is_some_and(|database| Some(&database.url) == dev.url.as_ref());

        // `--source` selects one of the shop's databases alone.
        let shop_url =
            Addresses::find(&self.profile)?.and_then(|addresses| addresses.postgres).unwrap_or_default();
        let is_service =
            |one: &Database| SERVICES.contains(&one.name.as_str()) && is_same_server(&one.url, &shop_url);
        let is_shop = databases.is_shop() || databases.all().iter().any(is_service);
        self.kafka_or(is_shop, dev.brokers.filter(|_| is_dev))
    }

    fn kafka_or(&self, for_shop: bool, fallback: Option<String>) -> anyhow::Result<KafkaOptions> {
        let Kafka { brokers, max_message_bytes, partitions, mut client } = self.settings()?.kafka;
        let shop = Addresses::find(&self.profile)?.and_then(|addresses| addresses.brokers);
        let given = std::env::var("KAFKA_BROKERS").ok();
        let brokers = match (&self.config, for_shop) {
            (Some(_), _) => brokers.or(given),
            (None, true) => shop.or(given).or(brokers).or(fallback),
            (None, false) => given.or(shop).or(brokers).or(fallback),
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

    fn settings(&self) -> anyhow::Result<Settings> {
        let files: Vec<_> =
            self.config.iter().map(|path| File::from(path.as_path()).format(FileFormat::Toml)).collect();
        let variables = settings::variables(settings::environment()?)?.into_iter().collect();
        let environment = Environment::with_prefix("BREW").separator("__").source(Some(variables));
        let merged = Config::builder().add_source(files).add_source(environment).build();
        // Drop the parser's error, because it would quote the invalid line, which may contain a password.
        merged
            .and_then(Config::try_deserialize)
            .ok()
            .context("cannot read --config or the BREW__ variables; `outbox-publisher doctor` shows why")
    }
}
