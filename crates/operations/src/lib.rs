//! What an operator can read and do, as functions that return data. The CLI and the console both call them.

pub mod audit;
pub mod client;
mod connection;
pub mod dead_letters;
mod error;
pub mod find;
pub mod money;
pub mod reconcile;
pub mod shop;
pub mod status;
pub mod topics;
pub mod verify;

pub use connection::{Database, Databases, connect, database_url};
pub use error::{Error, Result};
