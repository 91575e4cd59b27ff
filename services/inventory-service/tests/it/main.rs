//! inventory-service on a real Postgres and Kafka. Each event must take effect exactly once, no matter how it is
//! delivered.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test that cannot go on fails")]

mod delivery;
mod fixture;
mod identity;
mod locks;
mod moved_keys;
mod poison;
mod process;
mod redrive;
mod retention;
mod stock;
