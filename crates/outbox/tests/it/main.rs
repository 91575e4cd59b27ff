//! Tests of the outbox on a real Postgres.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a panic fails the test")]

mod append;
mod backup;
mod blocked;
mod claim;
mod claims;
mod connection_strings;
mod expected;
mod follow_ups;
mod large_rows;
mod layouts;
mod maintenance;
mod marks;
mod overdue;
mod passwords;
mod plan;
mod primary;
mod progress;
mod quiet;
mod schema;
mod sequence;
mod slot;
mod tls;
mod upgrade;
mod wake;
mod watchdog;
mod writers;
