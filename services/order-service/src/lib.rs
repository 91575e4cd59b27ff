//! order-service accepts orders over gRPC and writes each order and its event in one transaction. It then confirms or
//! cancels the order according to the stock and payment results.

pub mod settings;

pub mod domain;

pub mod app;
mod store;

mod admission;
mod consumer;
mod error;
mod group_commit;
mod grpc;
mod restore_wait;
mod serve;
mod sweeper;
mod watches;

pub use error::Error;
pub use serve::serve;
pub use store::migrations;
