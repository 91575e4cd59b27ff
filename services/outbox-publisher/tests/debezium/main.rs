//! Tests that run the real Debezium. Run them with `make test-debezium`. They need Java. `DEBEZIUM_JARS` must be a
//! folder with the jars from deploy/debezium/pom.xml, and `PYTHON` must be an interpreter that has confluent-kafka.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

mod brew_outbox;
#[path = "../common/bridged.rs"]
#[expect(dead_code, reason = "other test binaries use the remaining helpers")]
mod bridged;
mod cases;
#[path = "../common/mod.rs"]
#[expect(dead_code, reason = "other test binaries use the remaining helpers")]
mod common;
mod connect;
mod generated;
mod handover;
mod library_consumer;
mod recording;
mod same_records;
