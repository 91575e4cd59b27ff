//! order-service over gRPC, on a real Postgres.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test that cannot go on fails")]

mod backpressure;
mod bad_input;
mod collector;
mod consumer_fixture;
mod faults;
mod fixture;
mod idempotency;
mod in_process;
mod orders;
mod otlp;
mod permutations;
mod process;
mod released_examples;
mod saga;
mod vanished_host;
