//! Tests that run outbox-publisher as a process against Postgres and Kafka.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

mod adopt;
mod binary_payloads;
mod bridge;
#[path = "../common/bridged.rs"]
mod bridged;
mod busy_database;
#[path = "../common/captured.rs"]
mod captured;
mod cdc;
mod cdc_connection;
mod cdc_gaps;
mod cloudevents;
#[path = "../common/mod.rs"]
mod common;
mod configuration;
mod connector;
mod crash_points;
mod database_work;
mod doctor;
mod drift;
mod exactly_once;
mod exit;
mod frozen_at_cut;
mod hardened;
mod install;
mod observability;
mod old_partitioner;
mod outbox_identity;
mod parking;
mod partition_maintenance;
mod private_data;
mod repair;
mod restarts;
mod support;
mod tenants;
mod topics;
