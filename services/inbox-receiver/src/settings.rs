//! Loads and checks the settings. `config/default.toml` describes them.

use std::{
    num::{NonZeroU16, NonZeroU64, NonZeroUsize},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context, ensure};
use events::topic;
use messaging::KafkaOptions;
use secrecy::{ExposeSecret, SecretString};
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::Value;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::rules::retry::Policy;

const DEFAULTS: &str = include_str!("../config/default.toml");
const MAX_TIMEOUT_MS: u64 = 240_000;
const MAX_BATCH: usize = 1000;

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
    /// Post up to N events per request, as a CloudEvents JSON batch.
    #[arg(long, global = true, value_name = "N")]
    batch: Option<usize>,
    /// Where a new consumer starts, such as 2026-03-01T12:00:00Z. By default, it reads all records.
    #[arg(long, global = true, value_name = "TIME")]
    start_from: Option<String>,
    /// Print one line for each request to the handler, with its answer.
    #[arg(long)]
    print_deliveries: bool,
    /// A TOML file with settings.
    #[arg(long, global = true, env = "BREW_CONFIG")]
    config: Option<PathBuf>,
}

#[derive(Deserialize)]
pub(crate) struct Settings {
    pub(crate) consumer: String,
    pub(crate) topics: Vec<String>,
    /// A Unix time in milliseconds.
    #[serde(deserialize_with = "past_time")]
    pub(crate) start_from: Option<i64>,
    pub(crate) id_header: String,
    pub(crate) dead_letters_hold_keys: bool,
    pub(crate) drain_grace_ms: u64,
    pub(crate) handler: Handler,
    pub(crate) waiting: Limits,
    pub(crate) admin: runtime::AdminOptions,
    pub(crate) database: database::Options,
    pub(crate) kafka: KafkaOptions,
    pub(crate) inbox: inbox::Options,
    #[serde(skip)]
    pub(crate) print_deliveries: bool,
    #[serde(skip, default = "crate::membership::random_id")]
    pub(crate) member_id: String,
}

#[derive(Deserialize)]
pub(crate) struct Handler {
    /// A URL can contain a password or a token.
    pub(crate) url: SecretString,
    pub(crate) concurrency: NonZeroU16,
    pub(crate) batch: usize,
    pub(crate) batch_bytes: NonZeroUsize,
    pub(crate) timeout_ms: u64,
    retry_for_ms: i64,
    max_retry_delay_ms: NonZeroU64,
    pub(crate) token: SecretString,
    pub(crate) token_file: String,
    pub(crate) token_command: SecretString,
    pub(crate) ca_file: String,
}

#[derive(Deserialize)]
pub(crate) struct Limits {
    pub(crate) max_rows: NonZeroU64,
    pub(crate) max_bytes: NonZeroU64,
}

impl Flags {
    /// The result is static, because the inbox's functions need static names.
    pub(crate) fn load(self) -> anyhow::Result<&'static Settings> {
        let file = self.config.as_deref();
        let defaults: Value = settings::load(DEFAULTS, None, [])?;
        let given: Value = settings::load(DEFAULTS, file, settings::environment()?)?;
        let fallback =
            |path, value: Option<String>| value.filter(|_| given.pointer(path) == defaults.pointer(path));
        let overrides = [
            ("BREW__CONSUMER", self.consumer),
            ("BREW__TOPICS", Some(self.topic.join(",")).filter(|list| !list.is_empty())),
            ("BREW__START_FROM", self.start_from),
            ("BREW__HANDLER__URL", self.url),
            ("BREW__HANDLER__BATCH", self.batch.map(|size| size.to_string())),
            ("BREW__DATABASE__URL", fallback("/database/url", database::urls::url_from_environment())),
            ("BREW__KAFKA__BROKERS", fallback("/kafka/brokers", std::env::var("KAFKA_BROKERS").ok())),
        ];
        let overrides = overrides.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        let loaded = settings::load(DEFAULTS, file, settings::environment()?.into_iter().chain(overrides));
        let loaded: Settings = loaded.context("check DATABASE_URL, KAFKA_BROKERS and the settings")?;
        Ok(Box::leak(Box::new(Settings { print_deliveries: self.print_deliveries, ..loaded })))
    }
}

impl Settings {
    pub(crate) fn policy(&self) -> Policy {
        // A retrying event holds its key, which a user who lets dead letters pass does not want for long.
        let usual_retry_for =
            if self.dead_letters_hold_keys { Duration::from_hours(24) } else { Duration::from_mins(1) };
        Policy {
            concurrency: self.handler.concurrency.get().into(),
            max_batch: self.handler.batch.max(1),
            retry_for: self.handler.retry_for_ms.try_into().map_or(usual_retry_for, Duration::from_millis),
            max_delay: Duration::from_millis(self.handler.max_retry_delay_ms.get()),
            dead_letters_hold_keys: self.dead_letters_hold_keys,
        }
    }

    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        const NAME: &str = "is required, and may contain only letters, digits, dots, underscores and hyphens";
        ensure!(
            !self.database.url.expose_secret().is_empty(),
            "set DATABASE_URL to the application's database"
        );
        ensure!(topic::is_name(&self.consumer), "--consumer {NAME}");
        ensure!(!self.topics.is_empty(), "--topic {NAME}");
        for name in &self.topics {
            ensure!(topic::is_name(name), "--topic {NAME}");
            let dead_letters = topic::dead_letter(name, &self.consumer);
            ensure!(
                topic::is_name(&dead_letters),
                "--topic and --consumer are too long for the topic {dead_letters}"
            );
        }
        ensure!(self.handler.batch <= MAX_BATCH, "--batch must be at most {MAX_BATCH}");
        ensure!(self.handler.retry_for_ms >= -1, "handler.retry_for_ms must be -1 or more");
        ensure!(!self.id_header.is_empty(), "id_header must not be empty");
        ensure!(self.database.max_connections >= 2, "database.max_connections must be at least 2");
        ensure!(
            (1..=MAX_TIMEOUT_MS).contains(&self.handler.timeout_ms),
            "handler.timeout_ms must be from 1 to {MAX_TIMEOUT_MS}"
        );
        Ok(())
    }
}

/// An age would mean a later time after each restart, and so skip events after a restore.
fn past_time<'de, D: Deserializer<'de>>(setting: D) -> Result<Option<i64>, D::Error> {
    let text = String::deserialize(setting)?;
    if text.is_empty() {
        return Ok(None);
    }

    let latest = OffsetDateTime::now_utc() + Duration::from_mins(1);
    let time = OffsetDateTime::parse(&text, &Rfc3339).ok().filter(|time| *time <= latest);
    let time = time
        .ok_or_else(|| D::Error::custom("--start-from must be a past time, such as 2026-03-01T12:00:00Z"))?;
    Ok(Some((time.unix_timestamp_nanos() / 1_000_000).max(0) as i64))
}
