//! outbox-publisher: the relay as a process, for one outbox or several. A thin binary over `relay`.

pub mod settings;

mod cdc;
mod doctor;
mod migrate;
mod output;
mod publish;

pub use cdc::setup_cdc;
pub use doctor::doctor;
pub use migrate::{MigrateOptions, await_schema, migrate, migrate_with};
pub use publish::{Error, Options, publish, publish_all};
