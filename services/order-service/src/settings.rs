//! The service's settings.

use std::{net::SocketAddr, num::NonZeroU64, path::Path};

use messaging::KafkaOptions;
use runtime::AdminOptions;
use secrecy::SecretString;
use serde::Deserialize;

/// The settings of order-service. `config/default.toml` describes each key.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// How long gRPC calls in progress may take to finish at shutdown.
    pub drain_grace_ms: u64,
    /// The HTTP listener for health checks and metrics.
    pub admin: AdminOptions,
    /// The gRPC port.
    pub grpc: Grpc,
    /// Bearer tokens for the gRPC API.
    pub auth: auth::TokenOptions,
    /// TLS for the gRPC port.
    pub tls: auth::TlsOptions,
    /// The service's own database.
    pub database: database::Options,
    /// The Kafka connection.
    pub kafka: KafkaOptions,
    /// The consumer of stock and payment events.
    pub consumer: shop_service::consumer::Options,
    /// How long the inbox retains the ids of applied events, and how it prunes them.
    pub inbox: inbox::Options,
    /// Order timeouts, backpressure and background work.
    pub orders: Orders,
    /// Topic names.
    pub topics: Topics,
    /// Whether the service wakes outbox publishers in other processes after it commits an outbox row.
    pub outbox: outbox::WakeOptions,
    /// The in-process relay, which publishes the outbox to Kafka.
    pub relay: RelaySettings,
}

/// The settings of the in-process relay.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RelaySettings {
    /// Whether this service publishes its own outbox.
    pub in_process: bool,
    /// A URL of the service's database that bypasses any pooler. If it is empty, the relay uses `database.url`.
    #[serde(deserialize_with = "database::ConnectionString::checked")]
    pub direct_url: SecretString,
    /// The number of relay workers.
    pub workers: usize,
    /// Batch sizes, poll intervals and timeouts of the relay.
    pub options: relay::Options,
    /// Partition maintenance of the outbox.
    pub upkeep: relay::UpkeepOptions,
}

/// The settings of the gRPC server.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grpc {
    /// The listen address.
    pub address: SocketAddr,
    /// The server cancels a gRPC call that takes longer than this.
    pub timeout_ms: u64,
    /// Maximum number of concurrent gRPC calls, not counting `WatchOrder` streams. Further calls get
    /// `RESOURCE_EXHAUSTED`.
    pub max_calls: usize,
    /// Maximum number of open `WatchOrder` streams. Further streams get `RESOURCE_EXHAUSTED`.
    pub max_watches: usize,
    /// How often the service polls the database for changes to send on open `WatchOrder` streams.
    pub watch_interval_ms: NonZeroU64,
}

/// The settings for order timeouts, backpressure and background work.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Orders {
    /// Whether this process consumes stock and payment events and cancels overdue orders.
    pub background: bool,
    /// How long an order waits for its stock and payment results before it is cancelled.
    pub answer_timeout_ms: u64,
    /// The age at which an overdue order is cancelled, even while events are not flowing.
    pub max_wait_ms: u64,
    /// Outside an outage, new orders are refused if the open ones would take longer than this to finish.
    pub max_backlog_ms: u64,
    /// New orders are refused once this many orders are pending or confirmed, even during an outage.
    pub max_open: u64,
    /// The consumer groups of the other services. A group without members is an outage.
    pub peer_groups: Vec<String>,
    /// How often to check for overdue orders.
    pub sweep_interval_ms: NonZeroU64,
}

/// Topic names.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topics {
    /// The topic for order events.
    pub orders: String,
}

/// Loads the settings from the defaults, `file` and the environment.
///
/// # Errors
/// Returns an error that lists every unknown key and invalid value.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    let loaded: Settings =
        settings::load(include_str!("../config/default.toml"), file, settings::environment()?)?;
    if loaded.orders.max_open == 0 {
        return Err(settings::Error::Invalid(vec!["`orders.max_open` must be 1 or more".to_owned()]));
    }
    Ok(loaded)
}
