//! Process infrastructure that all services share: graceful shutdown, task supervision, health endpoints, gRPC server
//! defaults, fault injection, and deliberate bugs for tests.

pub mod fault;
pub mod grpc;
mod health;
mod memory;
mod probe;
pub mod seeded;
mod shutdown;
mod supervise;

pub use health::{AdminOptions, Health, poll_readiness, serve_admin};
pub use memory::return_freed_memory;
pub use probe::healthcheck;
pub use shutdown::{UnsavedWork, shutdown_within};
pub use supervise::{Error, Supervisor};
