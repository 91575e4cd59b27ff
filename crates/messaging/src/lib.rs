//! Brew's Kafka clients. This is the only crate that depends on librdkafka, and it never uses Postgres.
//!
//! * [`producer`] sends batches. It guarantees that an acknowledged record is stored. If a record fails, no later
//!   record with the same key is written.
//! * [`consumer`] runs the consume loop of a group. It commits an offset only after the record is applied or
//!   dead-lettered.
//! * [`dead_letter`] writes copies of the records that a consumer could not apply, and sends them back to their topics.
//! * [`reader`] and [`group`] read records and offsets without joining a group.
//! * [`layout`] keeps a key's order when a topic gets more partitions.
//! * [`admin`] creates, checks and deletes topics.

pub mod admin;
mod client_log;
mod cluster;
pub mod consumer;
pub mod dead_letter;
mod embedded;
mod end_offsets;
mod error;
mod expired;
pub mod group;
mod internal_topics;
pub mod layout;
mod login;
mod missing_topics;
mod native;
mod offsets;
mod options;
mod partition;
mod partition_count;
pub mod placement;
mod plain_client;
pub mod processing;
pub mod producer;
mod raw_headers;
pub mod reader;
mod received;
mod record;
mod record_ends;
mod redrive;
mod replication;
mod retention;
mod rights;
pub mod send_failure;
mod survey;
mod topic_creator;

pub use consumer::start::wait_for_topics;
pub use embedded::EmbeddedBroker;
pub use error::Error;
pub use offsets::{Offsets, TopicPartition};
pub use options::{KafkaOptions, parse_brokers};
pub use partition::Partitioner;
pub use received::{Header, Received};
pub use record::{Headers, Record};
