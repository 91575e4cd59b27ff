//! The service's settings.

use std::{net::SocketAddr, num::NonZeroU64, path::Path};

use messaging::{ConsumerOptions, KafkaOptions};
use runtime::AdminOptions;
use secrecy::SecretString;
use serde::Deserialize;
use shop_service::internal::Config;

pub use crate::compat::load;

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
    /// The service's own database.
    pub database: database::Options,
    /// The Kafka connection.
    pub kafka: KafkaOptions,
    /// The consumer of stock and payment events.
    pub consumer: ConsumerOptions,
    /// How long the inbox retains the ids of applied events, and how it prunes them.
    pub inbox: inbox::Options,
    /// Order timeouts and background work.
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

/// The settings for order timeouts and background work.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Orders {
    /// Whether this process consumes stock and payment events and cancels overdue orders.
    pub background: bool,
    /// How long an order waits for its stock and payment results before it is cancelled.
    pub answer_timeout_ms: u64,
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

/// All settings of order-service: [`Settings`] and the settings that were added after the first release. The newer
/// settings are separate, because adding a field to [`Settings`] would break code that constructs it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AllSettings {
    /// The settings that already existed in the first release.
    pub base: Settings,
    /// `orders.max_wait_ms`: order timeouts are suspended while events are not flowing between the services. Even then,
    /// an overdue order is cancelled when it reaches this age.
    pub max_wait_ms: u64,
    /// `orders.max_backlog_ms`: new orders are refused if finishing the open orders would take longer than this. The
    /// limit does not apply during an outage.
    pub max_backlog_ms: u64,
    /// `orders.max_open`: new orders are refused once this many orders are pending or confirmed, even during an outage.
    pub max_open: u64,
    /// `orders.peer_groups`: the consumer groups of the other services. A group without members is an outage.
    pub peer_groups: Vec<String>,
    /// `consumer.isolate_failures`: whether other orders go on while an event fails alone, as in a trigger.
    pub isolate_failures: bool,
    /// The `[auth]` and `[tls]` tables.
    pub security: auth::Options,
}

/// Loads the settings from the defaults, `file` and the environment. Unlike [`load`], it also returns the settings that
/// were added after the first release.
///
/// # Errors
/// Returns an error that lists every unknown key and invalid value.
pub fn load_all(file: Option<&Path>) -> Result<AllSettings, settings::Error> {
    let Config { base: mut all, security, isolate_failures } =
        Config::<serde_json::Value>::load(include_str!("../config/default.toml"), file)?;
    let peer_groups = all["orders"].as_object_mut().and_then(|orders| orders.remove("peer_groups"));
    let peer_groups = serde_json::from_value(peer_groups.unwrap_or_default()).map_err(|_| {
        settings::Error::Invalid(vec!["`orders.peer_groups` must be a list of names".to_owned()])
    })?;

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
        peer_groups,
        isolate_failures,
        security,
        base: serde_path_to_error::deserialize(all)?,
    })
}
