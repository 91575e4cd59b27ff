//! The queries and actions that an operator can run. They return data instead of printing it, so that both the CLI and
//! the console can call them.
//!
//! A function that reads an outbox or an inbox fails if its schema lacks a migration, and names `migrate`.
//! [`shop`] holds the parts that apply only to the coffee shop.

pub mod actions;
pub mod advice;
pub mod audit;
pub mod compaction;
mod connection;
pub mod consumers;
mod databases;
pub mod dead_letters;
mod error;
pub mod failures;
pub mod find;
pub mod list;
pub mod outbox_move;
pub mod outbox_status;
pub mod outstanding;
mod pool;
pub mod pruning;
pub mod ranges;
pub mod rename;
pub mod repartition;
pub mod replay;
pub mod shop;
mod spool;
pub mod status;
pub mod stored_kafka;
pub mod timed;
pub mod timestamp;
pub mod topics;
mod value_digest;
pub mod verify;
pub mod watch;

pub use connection::{connect, database_url};
pub use databases::{Database, Databases};
pub use error::{Error, Result};
pub use pool::Pool;
