//! Process infrastructure that all services share: graceful shutdown, task supervision, health endpoints, gRPC server
//! defaults, fault injection, and deliberate bugs for tests.

mod compat;
pub mod fault;
pub mod grpc;
mod health;
mod memory;
mod probe;
pub mod seeded;
mod shutdown;
mod supervise;

pub use compat::watch;
pub use health::{AdminOptions, Health, poll_readiness, serve_admin};
pub use probe::healthcheck;
pub use shutdown::{UnsavedWork, shutdown_token, shutdown_within};
pub use supervise::{Error, Supervisor};

/// Items that only Brew's own crates use. They can change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::memory::return_freed_memory;
}
