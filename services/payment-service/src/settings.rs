//! The service's settings.

use std::{net::SocketAddr, num::NonZeroU64, path::Path};

use messaging::{ConsumerOptions, KafkaOptions};
use runtime::AdminOptions;
use serde::Deserialize;

/// The settings of payment-service. `config/default.toml` describes each key.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// How long batches and calls in progress may take to finish at shutdown.
    pub drain_grace_ms: u64,
    /// The admin port.
    pub admin: AdminOptions,
    /// The gRPC port.
    pub grpc: Grpc,
    /// The service's own database.
    pub database: database::Options,
    /// The Kafka connection.
    pub kafka: KafkaOptions,
    /// The consumer of order events.
    pub consumer: ConsumerOptions,
    /// Retention and pruning of the deduplication rows.
    pub inbox: inbox::Options,
    /// Calls to the payment provider.
    pub gateway: Gateway,
    /// Topic names.
    pub topics: Topics,
    /// Wake-ups for publishers.
    pub outbox: outbox::WakeOptions,
}

/// The settings of the gRPC server.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grpc {
    /// The listen address.
    pub address: SocketAddr,
    /// The server cancels a call that takes longer than this.
    pub timeout_ms: u64,
}

/// The settings for calls to the payment provider.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Gateway {
    /// The base URL of the provider's API.
    pub url: String,
    /// Maximum number of concurrent calls.
    pub workers: usize,
    /// The timeout of one call.
    pub timeout_ms: u64,
    /// The delay before the first retry.
    pub retry_min_ms: u64,
    /// The maximum delay between retries.
    pub retry_max_ms: u64,
    /// How long the provider retains an idempotency key.
    pub key_retention_ms: u64,
    /// The number of consecutive calls without a definite response that opens the circuit breaker.
    pub circuit_failures: u32,
    /// How long the circuit breaker stays open before a trial call.
    pub circuit_open_ms: u64,
    /// How often to poll the database for due calls.
    pub poll_ms: NonZeroU64,
}

/// Topic names.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topics {
    /// The topic for payment events.
    pub payments: String,
}

/// Loads the settings from the defaults, `file` and the environment.
///
/// # Errors
/// Returns an error that lists every unknown key and invalid value.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    let (settings, security) = load_all(file)?;
    security.require_off()?;
    Ok(settings)
}

/// Like [`load`], but also returns the `[auth]` and `[tls]` tables.
///
/// # Errors
/// Returns an error that lists every unknown key and invalid value.
pub fn load_all(file: Option<&Path>) -> Result<(Settings, auth::Options), settings::Error> {
    auth::load(include_str!("../config/default.toml"), file)
}
