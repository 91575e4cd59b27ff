//! The commands of `outbox-publisher`, which runs the relay as a process for one or more outboxes.
//!
//! [`publish_all`] is the default command. [`migrate_with`], [`bridge()`], [`await_schema`], [`setup_cdc()`] and
//! [`doctor()`] prepare and check the databases. A **source** is an outbox that is configured in the
//! [`settings`](mod@crate::settings).

#[doc(hidden)]
pub mod internal;
pub mod settings;

mod await_schema;
mod bridge;
mod compat;
mod connector;
mod doctor;
mod error;
mod migrate;
mod names;
mod neighbours;
mod output;
mod publish;
mod setup_cdc;

pub use await_schema::await_schema;
pub use bridge::{BridgeError, BridgeOptions, bridge};
pub use compat::{doctor, migrate, publish, publish_all};
pub use error::Error;
pub use migrate::{MigrateOptions, migrate_with};
pub use publish::Options;
pub use setup_cdc::setup_cdc;
