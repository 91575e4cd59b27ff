//! payment-service authorizes, captures, voids and refunds the payments of orders. It calls the payment provider
//! outside of any database transaction.

#[doc(hidden)]
pub mod internal;
pub mod settings;

pub mod domain;

pub mod app;
mod store;

mod circuit;
mod compat;
mod consumer;
mod error;
mod gateway;
mod grpc;
mod serve;
mod worker;

pub use compat::{serve, serve_with};
pub use error::Error;
pub use store::migrations;
