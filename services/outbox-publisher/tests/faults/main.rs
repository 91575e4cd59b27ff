//! Fault tests that are slow or need their own servers: `make test-faults`.
//!
//! Each randomised test prints its seed. Set `BREW_FAULT_SEED` to reuse a seed, and `BREW_FAULT_ROUNDS` to run more
//! rounds.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]
#![allow(clippy::print_stderr, reason = "the seed is needed to reproduce a failed run")]

#[path = "../common/bridged.rs"]
#[expect(dead_code, reason = "other test binaries use the remaining helpers")]
mod bridged;
mod broker;
#[path = "../common/captured.rs"]
#[expect(dead_code, reason = "other test binaries use the remaining helpers")]
mod captured;
mod cdc;
#[path = "../common/mod.rs"]
mod common;
mod connector;
mod crash_points;
mod fault_sequence;
mod frozen_publisher;
mod memory;
mod replicas;
mod session_locks;
mod silence;
mod support;
