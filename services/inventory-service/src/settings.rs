//! The service's settings. `config/default.toml` describes each key.
#![expect(missing_docs, reason = "described in config/default.toml")]

use std::path::Path;

use messaging::KafkaOptions;
use runtime::AdminOptions;
use serde::Deserialize;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    pub drain_grace_ms: u64,
    pub admin: AdminOptions,
    pub grpc: shop_service::grpc::Options,
    pub auth: auth::TokenOptions,
    pub tls: auth::TlsOptions,
    pub database: database::Options,
    pub kafka: KafkaOptions,
    pub consumer: shop_service::consumer::Options,
    pub inbox: inbox::Options,
    pub topics: Topics,
    pub outbox: outbox::WakeOptions,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topics {
    pub inventory: String,
}

/// Loads the settings from the defaults, `file` and the environment.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    settings::load(include_str!("../config/default.toml"), file, settings::environment()?)
}
