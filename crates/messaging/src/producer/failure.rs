//! Classifies each librdkafka error as either the refusal of one record or a failure of the whole producer.
//!
//! `docs/design/producer.md` lists how Brew's outbox relay responds to each kind of error.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};

use crate::layout::LayoutProblem;

/// The reason why one record was refused, by either the producer or the broker.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum RefusedReason {
    /// The record exceeds the size limit.
    #[error("record of {bytes} bytes is over the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    /// The topic did not exist at the last metadata fetch.
    #[error("unknown topic")]
    UnknownTopic,
    /// The topic's name is not valid in Kafka, so the topic can never exist.
    #[error("invalid topic name")]
    TopicName,
    /// The broker rejected the record as too large or invalid.
    #[error("refused by the broker: {0}")]
    Rejected(String),
    /// The record is valid, but its partition currently accepts no writes. The string gives the reason.
    #[error("the partition is not accepting writes: {0}")]
    PartitionAway(&'static str),
    /// The record is valid, but librdkafka's queue is full, or the broker is too slow for the whole batch.
    #[error("the producer's queue is full")]
    QueueFull,
    /// The record is valid, but the caller cannot choose its partition.
    #[error(transparent)]
    Layout(LayoutProblem),
}

/// A failure of the producer as a whole. The caller must close the producer and create a new one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProducerFailure {
    /// Some acks did not arrive before the deadline that was passed to `send`. Their records may or may not have been
    /// written.
    #[error("not all records were acknowledged in time")]
    Deadline,
    /// One partition did not respond while others did. The producer refused the records for that partition, and sent
    /// the other records.
    #[error("a partition is not responding")]
    Silent,
    /// A temporary or unrecognised error. No record is treated as invalid because of it.
    #[error("transient error: {0}")]
    Transient(String),
    /// The broker rejected a request because one of its records is too large or invalid.
    #[error("a record was refused: {0}")]
    BadRecord(String),
    /// A topic or partition disappeared while records were in flight, or the broker refuses writes to it.
    #[error("topic or partition unavailable: {0}")]
    Topic(String),
    /// The Kafka ACLs deny this client write access. An operator must grant the permission.
    #[error("not authorized: {0}")]
    Unauthorized(String),
    /// The producer is unusable, but a new producer can send the same records.
    #[error("fatal producer error: {0}")]
    Fatal(String),
    /// A record was written to an unexpected partition, which means that the topic's partition count has changed.
    #[error("a topic's partition count has changed")]
    PartitionsChanged,
    /// The brokers' addresses now lead to another cluster.
    #[error("the brokers report another cluster id than before")]
    ClusterChanged,
}

pub(super) fn from_delivery_error(error: &KafkaError) -> ProducerFailure {
    let text = error.to_string();
    match error.rdkafka_error_code() {
        Some(
            RDKafkaErrorCode::MessageSizeTooLarge
            | RDKafkaErrorCode::MessageBatchTooLarge
            | RDKafkaErrorCode::InvalidTimestamp
            | RDKafkaErrorCode::InvalidRecord
            | RDKafkaErrorCode::InvalidDifferentRecord,
        ) => ProducerFailure::BadRecord(text),
        Some(
            RDKafkaErrorCode::UnknownTopicOrPartition
            | RDKafkaErrorCode::UnknownTopic
            | RDKafkaErrorCode::UnknownPartition
            | RDKafkaErrorCode::InvalidTopic,
        ) => ProducerFailure::Topic(text),
        Some(RDKafkaErrorCode::TopicAuthorizationFailed | RDKafkaErrorCode::ClusterAuthorizationFailed) => {
            ProducerFailure::Unauthorized(text)
        }
        Some(
            RDKafkaErrorCode::Fatal
            | RDKafkaErrorCode::GaplessGuarantee
            | RDKafkaErrorCode::OutOfOrderSequenceNumber
            | RDKafkaErrorCode::UnknownProducerId
            | RDKafkaErrorCode::Inconsistent,
        ) => ProducerFailure::Fatal(text),
        // librdkafka has about 200 error codes. Any code that is not listed above counts as transient.
        _ => ProducerFailure::Transient(text),
    }
}

pub(super) fn from_enqueue_error(error: &KafkaError, limit: usize) -> Result<RefusedReason, ProducerFailure> {
    match error.rdkafka_error_code() {
        Some(RDKafkaErrorCode::QueueFull) => Ok(RefusedReason::QueueFull),
        Some(RDKafkaErrorCode::MessageSizeTooLarge) => {
            Ok(RefusedReason::TooLarge { bytes: limit + 1, limit })
        }
        Some(RDKafkaErrorCode::UnknownTopic | RDKafkaErrorCode::UnknownTopicOrPartition) => {
            Ok(RefusedReason::UnknownTopic)
        }
        _ => Err(from_delivery_error(error)),
    }
}
