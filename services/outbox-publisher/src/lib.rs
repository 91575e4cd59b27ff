//! The commands of `outbox-publisher`, which runs the relay as a process for one or more outboxes.
//!
//! [`publish`] is the default command. The others prepare and check the databases. [`doctor`] and [`migrate`] return
//! their results and print nothing, because `brewctl` and the console call them too. A **source** is an outbox that is
//! configured in the [`settings`](mod@crate::settings).

pub mod bridge;
pub mod doctor;
pub mod migrate;
pub mod output;
pub mod publish;
pub mod settings;

mod await_schema;
mod connector;
mod error;
mod names;
mod neighbours;
mod old_relay;
mod progress;
mod setup_cdc;

pub use await_schema::await_schema;
pub use connector::dry_run::dry_run;
pub use error::Error;
pub use setup_cdc::setup_cdc;
