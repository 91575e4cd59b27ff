//! Loads and checks the settings. `config/default.toml` describes them.

use std::{net::SocketAddr, num::NonZeroU16, path::PathBuf};

use anyhow::{Context, ensure};
use events::topic;
use messaging::KafkaOptions;
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;
use serde_json::Value;

const DEFAULTS: &str = include_str!("../config/default.toml");
const MAX_TIMEOUT_MS: u64 = 240_000;

#[derive(clap::Args)]
pub(crate) struct Flags {
    /// The name that the handler passes to inbox_accept. It is also the Kafka consumer group.
    #[arg(long, global = true, value_name = "NAME")]
    consumer: Option<String>,
    /// A topic to read. Can be repeated.
    #[arg(long, global = true)]
    topic: Vec<String>,
    /// The URL of the handler.
    #[arg(long, global = true)]
    url: Option<String>,
    /// A TOML file with settings.
    #[arg(long, global = true, env = "BREW_CONFIG")]
    config: Option<PathBuf>,
}

#[derive(Deserialize)]
pub(crate) struct Settings {
    pub(crate) consumer: String,
    topics: String,
    pub(crate) id_header: String,
    pub(crate) dead_letters_hold_keys: bool,
    pub(crate) drain_grace_ms: u64,
    pub(crate) handler: Handler,
    pub(crate) admin: Admin,
    pub(crate) database: database::Options,
    pub(crate) kafka: KafkaOptions,
    pub(crate) inbox: inbox::Options,
}

#[derive(Deserialize)]
pub(crate) struct Handler {
    /// A URL can contain a password or a token.
    pub(crate) url: SecretString,
    pub(crate) concurrency: NonZeroU16,
    pub(crate) timeout_ms: u64,
    pub(crate) retry_for_ms: u64,
    pub(crate) token: SecretString,
    pub(crate) token_file: String,
    pub(crate) token_command: SecretString,
    pub(crate) ca_file: String,
}

#[derive(Deserialize)]
pub(crate) struct Admin {
    pub(crate) address: SocketAddr,
}

impl Flags {
    /// The result is static, because the inbox's functions need static names.
    pub(crate) fn load(self) -> anyhow::Result<&'static Settings> {
        let file = self.config.as_deref();
        let defaults: Value = settings::load(DEFAULTS, None, [])?;
        let given: Value = settings::load(DEFAULTS, file, std::env::vars())?;
        let fallback =
            |path, name| std::env::var(name).ok().filter(|_| given.pointer(path) == defaults.pointer(path));
        let overrides = [
            ("BREW__CONSUMER", self.consumer),
            ("BREW__TOPICS", Some(self.topic.join(",")).filter(|list| !list.is_empty())),
            ("BREW__HANDLER__URL", self.url),
            ("BREW__DATABASE__URL", fallback("/database/url", "DATABASE_URL")),
            ("BREW__KAFKA__BROKERS", fallback("/kafka/brokers", "KAFKA_BROKERS")),
        ];
        let overrides = overrides.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        let loaded = settings::load(DEFAULTS, file, std::env::vars().chain(overrides));
        Ok(Box::leak(loaded.context("check DATABASE_URL, KAFKA_BROKERS and the settings")?))
    }
}

impl Settings {
    pub(crate) fn topics(&self) -> Vec<String> {
        self.topics.split(',').map(|name| name.trim().to_owned()).collect()
    }

    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        const NAME: &str = "is required, and may contain only letters, digits, dots, underscores and hyphens";
        ensure!(
            !self.database.url.expose_secret().is_empty(),
            "set DATABASE_URL to the application's database"
        );
        ensure!(topic::is_name(&self.consumer), "--consumer {NAME}");
        for name in self.topics() {
            ensure!(topic::is_name(&name), "--topic {NAME}");
            let dead_letters = topic::dead_letter(&name, &self.consumer);
            ensure!(
                topic::is_name(&dead_letters),
                "--topic and --consumer are too long for the topic {dead_letters}"
            );
        }
        ensure!(!self.id_header.is_empty(), "id_header must not be empty");
        ensure!(self.database.max_connections >= 2, "database.max_connections must be at least 2");
        ensure!(
            (1..=MAX_TIMEOUT_MS).contains(&self.handler.timeout_ms),
            "handler.timeout_ms must be from 1 to {MAX_TIMEOUT_MS}"
        );
        Ok(())
    }
}
