//! The queries and actions that an operator can run. They return data instead of printing it, so that both the CLI and
//! the console can call them.
//!
//! [`shop`] holds the parts that apply only to the coffee shop.

pub mod actions;
mod advice;
pub mod audit;
mod compaction;
mod compat;
mod connection;
mod consumers;
pub mod dead_letters;
mod error;
pub mod failures;
pub mod find;
#[doc(hidden)]
pub mod internal;
pub mod list;
mod outstanding;
mod pool;
mod ranges;
pub mod shop;
mod spool;
pub mod status;
pub mod timestamp;
pub mod topics;
pub mod verify;
mod watch;

pub use connection::{Database, Databases, connect, database_url};
pub use error::{Error, Result};
pub use pool::Pool;
pub use shop::{client, money, reconcile};
