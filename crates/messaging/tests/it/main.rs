//! Tests the Kafka clients against a real broker. Tests that inject faults use librdkafka's mock cluster instead.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a panic fails the test")]

mod consumer;
mod coordinator_move;
mod dead_letters;
mod false_ack;
mod full_queue;
mod group_members;
mod partition_backoff;
mod partitioner;
mod pool;
mod producer;
mod reader;
mod recreated_topic;
mod sasl;
mod silent_connections;
mod topics;
