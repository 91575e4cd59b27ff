//! order-service accepts orders over gRPC and writes each order and its event in one transaction. It then confirms or
//! cancels the order according to the stock and payment results.

#[doc(hidden)]
pub mod internal;
pub mod settings;

pub mod domain;

pub mod app;
mod store;

mod admission;
mod compat;
mod consumer;
mod error;
mod group_commit;
mod grpc;
mod restore_wait;
mod serve;
mod sweeper;
mod watches;

pub use compat::{serve, serve_with};
pub use error::Error;
pub use store::migrations;
