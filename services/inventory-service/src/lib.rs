//! inventory-service reserves stock for orders, then commits or releases it. Each order event takes effect once, and
//! the result is published as a stock event.

pub mod settings;

mod domain;

mod app;
mod store;

mod consumer;
mod error;
mod grpc;
mod serve;
mod tally;

use error::Error;
pub use serve::{Options, serve};
pub use store::migrations;
pub use tally::Tally;
