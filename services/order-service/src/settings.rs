//! The service's settings.

use std::{net::SocketAddr, num::NonZeroU64, path::Path};

use messaging::{ConsumerOptions, KafkaOptions};
use runtime::AdminOptions;
use secrecy::SecretString;
use serde::Deserialize;

/// Everything that can be set.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// How long calls have at shutdown.
    pub drain_grace_ms: u64,
    /// The admin port.
    pub admin: AdminOptions,
    /// The gRPC port.
    pub grpc: Grpc,
    /// The service's own database.
    pub database: database::Options,
    /// Where the answers come from.
    pub kafka: KafkaOptions,
    /// How they are read.
    pub consumer: ConsumerOptions,
    /// How long it is remembered which were applied.
    pub inbox: inbox::Options,
    /// Orders in time.
    pub orders: Orders,
    /// Topic names.
    pub topics: Topics,
    /// Wake-ups for publishers.
    pub outbox: outbox::WakeOptions,
    /// The relay in this process.
    pub relay: RelaySettings,
}

/// The relay in this process.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RelaySettings {
    /// Whether this service publishes its own outbox.
    pub in_process: bool,
    /// Of the service's database, past a pooler; empty: `database.url`.
    #[serde(deserialize_with = "database::ConnectionString::checked")]
    pub direct_url: SecretString,
    /// How many workers it has.
    pub workers: usize,
    /// How it works.
    pub options: relay::Options,
    /// How the outbox's tables are kept.
    pub upkeep: relay::UpkeepOptions,
}

/// The gRPC port.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grpc {
    /// Where it listens.
    pub address: SocketAddr,
    /// A call that takes longer is ended.
    pub timeout_ms: u64,
    /// More calls at once are turned away (`RESOURCE_EXHAUSTED`); open watches do not count.
    pub max_calls: usize,
    /// More open watches are turned away in the same way.
    pub max_watches: usize,
    /// How often `WatchOrder` looks for a change.
    pub watch_interval_ms: NonZeroU64,
}

/// Orders in time.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Orders {
    /// Whether answers are consumed and overdue orders cancelled.
    pub background: bool,
    /// How long stock and payment may take to answer.
    pub answer_timeout_ms: u64,
    /// How often overdue orders are looked for.
    pub sweep_interval_ms: NonZeroU64,
}

/// Topic names.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topics {
    /// Where events of orders go.
    pub orders: String,
}

/// Loads the settings from the defaults, `file` and the environment.
///
/// # Errors
/// All misspelt keys and misfit values at once.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    let all = load_all(file)?;
    all.security.require_off()?;
    Ok(all.base)
}

/// [`Settings`] and the keys that were added after its fields were released.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AllSettings {
    /// The keys of the first release.
    pub base: Settings,
    /// `orders.max_wait_ms`: the longest that an order stays pending while the pipeline is stalled.
    pub max_wait_ms: u64,
    /// `orders.max_backlog_ms`: how much work may queue up while the pipeline is running.
    pub max_backlog_ms: u64,
    /// `orders.max_open`: the most orders that may be open, also during an outage.
    pub max_open: u64,
    /// The `[auth]` and `[tls]` tables.
    pub security: auth::Options,
}

impl From<Settings> for AllSettings {
    fn from(base: Settings) -> Self {
        Self {
            base,
            max_wait_ms: 3_600_000,
            max_backlog_ms: 5000,
            max_open: 100_000,
            security: auth::Options::default(),
        }
    }
}

/// Like [`load`], with every setting.
///
/// # Errors
/// As [`load`].
pub fn load_all(file: Option<&Path>) -> Result<AllSettings, settings::Error> {
    let (mut all, security): (serde_json::Value, _) =
        auth::load(include_str!("../config/default.toml"), file)?;
    let mut take = |key, least| {
        let value = all["orders"].as_object_mut().and_then(|orders| orders.remove(key)?.as_u64());
        value.filter(|value| *value >= least).ok_or_else(|| {
            settings::Error::Invalid(vec![format!("`orders.{key}` must be a whole number, {least} or more")])
        })
    };
    Ok(AllSettings {
        max_wait_ms: take("max_wait_ms", 0)?,
        max_backlog_ms: take("max_backlog_ms", 0)?,
        max_open: take("max_open", 1)?,
        security,
        base: serde_path_to_error::deserialize(all)?,
    })
}
