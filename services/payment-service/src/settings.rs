//! The service's settings.

use std::{num::NonZeroU64, path::Path};

use messaging::KafkaOptions;
use runtime::AdminOptions;
use serde::Deserialize;

/// The settings of payment-service. `config/default.toml` describes each key.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// How long event batches, gRPC calls and provider calls in progress may take to finish at shutdown.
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
    /// Calls to the payment provider.
    pub gateway: Gateway,
    /// Topic names.
    pub topics: Topics,
    /// Whether the service wakes outbox publishers in other processes after it commits an outbox row.
    pub outbox: outbox::WakeOptions,
}

/// The settings for calls to the payment provider.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Gateway {
    /// The base URL of the provider's API.
    pub url: String,
    /// Maximum number of concurrent provider calls.
    pub workers: usize,
    /// The timeout of one provider call.
    pub timeout_ms: u64,
    /// The delay before the first retry.
    pub retry_min_ms: u64,
    /// The maximum delay between retries.
    pub retry_max_ms: u64,
    /// How long the provider retains an idempotency key.
    pub key_retention_ms: u64,
    /// The circuit breaker opens after this many consecutive failed provider calls. A call counts as failed if it is
    /// unknown whether the operation ran.
    pub circuit_failures: u32,
    /// How long the circuit breaker stays open before it lets one call through to test the provider.
    pub circuit_open_ms: u64,
    /// How often to poll the database for stored provider calls that are due to be sent.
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
    settings::load(include_str!("../config/default.toml"), file, settings::environment()?)
}
