//! Brew's Kafka clients. This is the only crate that depends on librdkafka, and it never uses Postgres.
//!
//! * [`Producer`] sends batches. It guarantees that an acknowledged record is stored. If a record fails, no later
//!   record with the same key is written.
//! * [`Consumer`] runs the consume loop of a group. It commits an offset only after the record is applied or
//!   dead-lettered.
//! * [`DeadLetters`] writes dead letters, which are copies of the records that a consumer could not apply.
//!   [`dead_letters`] lists them, and [`redrive()`] sends the failed records back to their original topics.
//! * [`read_all`], [`RangeReader`] and [`Group`] read records and offsets without joining a group.
//! * [`admin`] creates, checks and deletes topics.

pub mod admin;
mod client_log;
mod compat;
mod consumer;
mod dead_letter;
mod embedded;
mod end_offsets;
mod error;
mod group;
#[doc(hidden)]
pub mod internal;
mod internal_topics;
mod login;
mod missing_topics;
mod native;
mod offsets;
mod options;
mod partition;
mod plain_client;
mod processing;
mod producer;
mod raw_headers;
mod reader;
mod received;
mod record;
mod redrive;
mod retention;
pub mod send_failure;
mod survey;
mod tally;
mod topic_creator;
mod verbatim;

pub use compat::*;
pub use consumer::{
    ApplyError, ConsumeMode, Consumer, ConsumerOptions, Consumption, HeldBack, Progress, Step,
    wait_for_topics,
};
pub use dead_letter::DeadLetters;
pub use embedded::EmbeddedBroker;
pub use end_offsets::Ends;
pub use error::Error;
pub use group::{Committed, Group};
pub use offsets::{Offsets, TopicPartition};
pub use options::{KafkaOptions, parse_brokers};
pub use partition::{Partitioner, partition_of};
pub use processing::Processing;
pub use producer::{Ack, Avoided, Producer, ProducerFailure, RefusedReason, SendOutcome};
pub use reader::{PartitionChunk, RangeReader, fold, follow, read_all, read_from};
pub use received::Received;
pub use record::{Headers, Record};
pub use redrive::DeadLetter;
pub use retention::{RetentionFuture, is_compacted, retention_fetcher, retentions};
pub use tally::Tally;
