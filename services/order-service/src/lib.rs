//! order-service: accepts orders over gRPC, writes each order and its event in one transaction, and joins the
//! answers of stock and payment.

pub mod settings;

pub mod domain;

pub mod app;
mod store;

mod admission;
mod consumer;
mod error;
mod group_commit;
mod grpc;
mod serve;
mod sweeper;
mod watches;

pub use error::Error;
pub use serve::{serve, serve_with};
pub use store::migrations;
