//! inventory-service reserves stock for orders, then commits or releases it. Each order event takes effect once, and
//! the result is published as a stock event.

#[doc(hidden)]
pub mod internal;
pub mod settings;

pub mod domain;

pub mod app;
mod store;

mod compat;
mod consumer;
mod error;
mod grpc;
mod serve;

pub use compat::{serve, serve_with};
pub use error::Error;
pub use serve::Options;
pub use store::migrations;
