//! Tests against a real Postgres and a real Kafka, which check that no event is lost or reordered.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may panic")]

mod conformance;
mod embedded;
mod faults;
mod layouts;
mod replicas;
mod rows;
mod wake;
