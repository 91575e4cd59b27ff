//! The outbox against a real Postgres.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test that cannot go on fails")]

mod append;
mod backup;
mod blocked;
mod claim;
mod connection_strings;
mod large_rows;
mod marks;
mod plan;
mod primary;
mod progress;
mod schema;
mod sequence;
mod slot;
mod tls;
mod upkeep;
mod wake;
mod writers;
