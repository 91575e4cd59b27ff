//! The `[database]` settings.

use secrecy::SecretString;
use serde::Deserialize;

use crate::ConnectionString;

/// The settings of a connection pool.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Options {
    /// The database URL, in the form `postgres://user:password@host:port/name`.
    #[serde(deserialize_with = "ConnectionString::checked")]
    pub url: SecretString,
    /// The maximum size of the pool.
    pub max_connections: u32,
    /// How long a request may wait for a connection in [`Gate::enter`](crate::Gate::enter). The readiness check
    /// ([`pinger`](crate::pinger)) also waits this long for the database to respond.
    pub acquire_timeout_ms: u64,
}
