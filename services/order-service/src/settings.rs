//! The service's settings. `config/default.toml` describes each key.
#![expect(missing_docs, reason = "described in config/default.toml")]

use std::{net::SocketAddr, num::NonZeroU64, path::Path};

use messaging::KafkaOptions;
use runtime::AdminOptions;
use secrecy::SecretString;
use serde::Deserialize;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    pub drain_grace_ms: u64,
    pub admin: AdminOptions,
    pub grpc: Grpc,
    pub auth: auth::TokenOptions,
    pub tls: auth::TlsOptions,
    pub database: database::Options,
    pub kafka: KafkaOptions,
    pub consumer: shop_service::consumer::Options,
    pub inbox: inbox::Options,
    pub orders: Orders,
    pub topics: Topics,
    pub outbox: outbox::WakeOptions,
    pub relay: RelaySettings,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RelaySettings {
    pub in_process: bool,
    #[serde(deserialize_with = "database::ConnectionString::checked")]
    pub direct_url: SecretString,
    pub workers: usize,
    pub options: relay::Options,
    pub upkeep: relay::UpkeepOptions,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grpc {
    pub address: SocketAddr,
    pub timeout_ms: u64,
    pub max_calls: usize,
    pub max_watches: usize,
    pub watch_interval_ms: NonZeroU64,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Orders {
    pub background: bool,
    pub answer_timeout_ms: u64,
    pub max_wait_ms: u64,
    pub max_backlog_ms: u64,
    pub max_open: u64,
    pub peer_groups: Vec<String>,
    pub sweep_interval_ms: NonZeroU64,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topics {
    pub orders: String,
}

/// Loads the settings from the defaults, `file` and the environment.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    let loaded: Settings =
        settings::load(include_str!("../config/default.toml"), file, settings::environment()?)?;
    if loaded.orders.max_open == 0 {
        return Err(settings::Error::Invalid(vec!["`orders.max_open` must be 1 or more".to_owned()]));
    }
    Ok(loaded)
}
