//! payment-service authorizes, captures, voids and refunds the payments of orders. It calls the payment provider
//! outside of any database transaction.

pub mod settings;

pub mod domain;

pub mod app;
mod store;

mod circuit;
mod consumer;
mod error;
mod gateway;
mod grpc;
mod serve;
mod worker;

pub use error::Error;
pub use serve::serve;
pub use store::migrations;
