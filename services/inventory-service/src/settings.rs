//! The service's settings.

use std::net::SocketAddr;

use messaging::{ConsumerOptions, KafkaOptions};
use runtime::AdminOptions;
use serde::Deserialize;

pub use crate::compat::{load, load_all};

/// The settings of inventory-service. `config/default.toml` describes each key.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// How long the current batch of events may take to finish at shutdown.
    pub drain_grace_ms: u64,
    /// The HTTP listener for health checks and metrics.
    pub admin: AdminOptions,
    /// The gRPC port.
    pub grpc: Grpc,
    /// The service's own database.
    pub database: database::Options,
    /// The Kafka connection.
    pub kafka: KafkaOptions,
    /// The consumer of order events.
    pub consumer: ConsumerOptions,
    /// How long the inbox retains the ids of applied events, and how it prunes them.
    pub inbox: inbox::Options,
    /// Topic names.
    pub topics: Topics,
    /// Whether the service wakes outbox publishers in other processes after it commits an outbox row.
    pub outbox: outbox::WakeOptions,
}

/// The settings of the gRPC server.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grpc {
    /// The listen address.
    pub address: SocketAddr,
    /// The server cancels a gRPC call that takes longer than this.
    pub timeout_ms: u64,
}

/// Topic names.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topics {
    /// The topic for stock events.
    pub inventory: String,
}
