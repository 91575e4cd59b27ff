//! Access to a service's database: connection pools, plain SQL migrations and error classification.

pub mod audit;
mod connect_options;
mod connection_string;
mod decider;
mod error;
pub mod errors;
mod failure;
mod gate;
mod gauge;
pub mod holders;
mod incarnation;
mod migrate;
mod options;
mod pool;
mod primary;
mod reason;
pub mod schema;
pub mod session;
mod timeout;
mod traced;
pub mod urls;

pub use connection_string::{ConnectionString, ConnectionStringError};
pub use decider::Decider;
pub use error::Error;
pub use failure::{Failure, failure};
pub use gate::{Gate, Permit};
pub use gauge::poll_gauge;
pub use incarnation::with_incarnation;
pub use migrate::{Migration, await_schema, migrate, migrate_at, missing_migrations, revert};
pub use options::Options;
pub use pool::{close, connect, connect_for_lookups, pinger};
pub use reason::reason;
pub use timeout::with_timeout;
pub use traced::TracedStatement;
