//! The options `--config` and `--profile`, and the Kafka brokers that they select.

use std::path::PathBuf;

use anyhow::{Context, anyhow};
use local_dev::{
    dev::Running,
    local::State,
    profile::{DEFAULT_PROFILE, Profile},
};
use messaging::{KafkaOptions, parse_brokers};
use operations::{Database, Databases, advice::Advisor, shop::SERVICES};

use super::{
    settings::{Kafka, Settings},
    urls::is_same_server,
};

#[derive(Clone, clap::Args)]
pub(crate) struct Target {
    #[command(flatten)]
    pub(crate) profile: Profile,
    /// Take the databases and the Kafka settings from this publisher's or receiver's file, and from BREW__ variables.
    #[arg(long)]
    pub(crate) config: Option<PathBuf>,
}

impl Target {
    pub(crate) fn settings(&self) -> anyhow::Result<Settings> {
        Settings::read(self.config.as_deref())
    }

    /// An advisor that knows no sources, and therefore selects each database by its URL.
    pub(crate) fn advisor(&self) -> Advisor {
        let profile = Some(self.profile.profile.clone()).filter(|name| name != DEFAULT_PROFILE);
        Advisor { config: self.config.clone(), profile, ..Advisor::default() }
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
        let is_dev = databases.all().first().is_some_and(|database| dev.urls.contains(&database.url));

        // `--source` selects one of the shop's databases alone.
        let shop = State::found(&self.profile)?.unwrap_or_default();
        let shop_url = shop.postgres_url().unwrap_or_default();
        let is_service =
            |one: &Database| SERVICES.contains(&one.name.as_str()) && is_same_server(&one.url, shop_url);
        let is_shop = databases.is_shop() || databases.all().iter().any(is_service);
        self.kafka_or(is_shop, dev.brokers.filter(|_| is_dev))
    }

    pub(crate) fn kafka_of(&self, database: &Database) -> anyhow::Result<KafkaOptions> {
        self.kafka_for(&Databases::Own(vec![database.clone()]))
    }

    fn kafka_or(&self, for_shop: bool, fallback: Option<String>) -> anyhow::Result<KafkaOptions> {
        let Kafka { brokers, max_message_bytes, partitions, client } = self.settings()?.kafka;
        let shop = State::found(&self.profile)?.unwrap_or_default().brokers().ok().map(str::to_owned);
        let given = std::env::var("KAFKA_BROKERS").ok();
        let brokers = match (&self.config, for_shop) {
            (Some(_), _) => brokers.or(given),
            (None, true) => shop.or(given).or(brokers).or(fallback),
            (None, false) => given.or(shop).or(brokers).or(fallback),
        };
        let brokers = brokers.context("Kafka's address is unknown; set KAFKA_BROKERS, or run `make up`")?;
        let defaults =
            KafkaOptions::new(parse_brokers(&brokers).map_err(|why| anyhow!("KAFKA_BROKERS: {why}"))?);
        Ok(KafkaOptions {
            client,
            max_message_bytes: max_message_bytes.unwrap_or(defaults.max_message_bytes),
            partitions: partitions.unwrap_or(defaults.partitions),
            ..defaults
        })
    }
}
