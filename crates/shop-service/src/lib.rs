//! The code that order-service, inventory-service and payment-service share.
//!
//! A service's `main` runs a [`Program`]. Its `serve` command starts a [`Service`], adds the consumer, the gRPC server
//! and its own tasks, and waits for them to end.

pub mod consumer;
pub mod errors;
pub mod grpc;
mod program;
pub mod recovery;
mod schema;
mod service;
mod store;
mod sweep;

pub use program::{Args, Program};
pub use service::{ServeError, Service};
pub use store::{outbox_row, parse_order_id, query_seconds, statement};
pub use sweep::Sweep;
