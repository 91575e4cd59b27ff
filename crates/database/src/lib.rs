//! Access to a service's database: connection pools, plain SQL migrations and error classification.

pub mod audit;
mod compat;
mod connect_options;
mod connection_string;
mod decider;
mod error;
mod failure;
mod gate;
mod gauge;
mod holders;
mod incarnation;
#[doc(hidden)]
pub mod internal;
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

pub use compat::*;
pub use connection_string::{ConnectionString, ConnectionStringError};
pub use decider::Decider;
pub use error::Error;
pub use failure::{Failure, failure};
pub use gate::{Gate, Permit};
pub use gauge::poll_gauge;
pub use migrate::{Migration, await_schema, migrate, migrate_and_grant, migrate_at, revert};
pub use options::Options;
pub use pool::{PingFuture, close, connect, connect_for_lookups, pinger};
pub use reason::reason;
pub use timeout::with_timeout;
