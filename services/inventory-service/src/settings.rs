//! The service's settings.

use std::path::Path;

use messaging::KafkaOptions;
use runtime::AdminOptions;
use serde::Deserialize;

/// The settings of inventory-service. `config/default.toml` describes each key.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// How long the current batch of events may take to finish at shutdown.
    pub drain_grace_ms: u64,
    /// The HTTP listener for health checks and metrics.
    pub admin: AdminOptions,
    /// The gRPC port.
    pub grpc: shop_service::grpc::Options,
    /// Bearer tokens for the gRPC API.
    pub auth: auth::TokenOptions,
    /// TLS for the gRPC port.
    pub tls: auth::TlsOptions,
    /// The service's own database.
    pub database: database::Options,
    /// The Kafka connection.
    pub kafka: KafkaOptions,
    /// The consumer of order events.
    pub consumer: shop_service::consumer::Options,
    /// How long the inbox retains the ids of applied events, and how it prunes them.
    pub inbox: inbox::Options,
    /// Topic names.
    pub topics: Topics,
    /// Whether the service wakes outbox publishers in other processes after it commits an outbox row.
    pub outbox: outbox::WakeOptions,
}

/// Topic names.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topics {
    /// The topic for stock events.
    pub inventory: String,
}

/// Loads the settings from the defaults, `file` and the environment.
///
/// # Errors
/// Returns an error that lists every unknown key and invalid value.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    settings::load(include_str!("../config/default.toml"), file, settings::environment()?)
}
