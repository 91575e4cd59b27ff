//! The service's settings.

use std::{net::SocketAddr, path::Path};

use messaging::{ConsumerOptions, KafkaOptions};
use runtime::AdminOptions;
use serde::Deserialize;

/// Everything that can be set.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// How long a batch has at shutdown.
    pub drain_grace_ms: u64,
    /// The admin port.
    pub admin: AdminOptions,
    /// The gRPC port.
    pub grpc: Grpc,
    /// The service's own database.
    pub database: database::Options,
    /// Where the events come from.
    pub kafka: KafkaOptions,
    /// How they are read.
    pub consumer: ConsumerOptions,
    /// How long it is remembered which were applied.
    pub inbox: inbox::Options,
    /// Topic names.
    pub topics: Topics,
    /// Wake-ups for publishers.
    pub outbox: outbox::WakeOptions,
}

/// The gRPC port.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grpc {
    /// Where it listens.
    pub address: SocketAddr,
    /// A call that takes longer is ended.
    pub timeout_ms: u64,
}

/// Topic names.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topics {
    /// Where events of stock go.
    pub inventory: String,
}

/// Loads the settings from the defaults, `file` and the environment.
///
/// # Errors
/// All misspelt keys and misfit values at once.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    let (settings, security) = load_all(file)?;
    security.require_off()?;
    Ok(settings)
}

/// Like [`load`], with the `[auth]` and `[tls]` tables.
///
/// # Errors
/// As [`load`].
pub fn load_all(file: Option<&Path>) -> Result<(Settings, auth::Options), settings::Error> {
    auth::load(include_str!("../config/default.toml"), file)
}
