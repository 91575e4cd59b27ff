//! Why an event was not sent, and how to fix that.
//!
//! The outbox stores a reason as text, and librdkafka logs some errors only as text. This module is the only place that
//! interprets such a text. The texts of every release must stay readable.
#![expect(missing_docs, reason = "`fix` describes each variant")]

/// The reason for a partition to which the ACLs deny writes.
pub const NOT_AUTHORIZED: &str = "not authorized";
/// The reason for a delay by a quota.
pub const THROTTLED: &str = "Kafka throttles this client";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendFailure {
    InvalidTopic,
    MissingTopic,
    /// The ACLs hide the topic.
    DeniedTopic,
    /// The record exceeds the publisher's own limit.
    TooLarge,
    UnreadableRow,
    UnmappedByBridge,
    UnmappedByConnector,
    /// A restore has undone a change of the topic's partition count.
    RestoredLayout,
    PartitionerConflict,
    InvalidLayout,
    /// The topic flows again once a publisher has checked its added partitions.
    PendingCheck,
    /// The publisher's brokers belong to another cluster.
    ForeignCluster,
    /// The broker refuses this record.
    Record(KafkaError),
    /// The record's partition accepts no writes.
    Partition(KafkaError),
    /// The failure concerns no single record.
    Client(KafkaError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaError {
    TransactionalIdDenied,
    TransactionTimeout,
    NotAuthorized,
    TooFewReplicas,
    InvalidTimestamp,
    Disk,
    UnsupportedCompression,
    PolicyViolation,
    Throttled,
    OverMessageLimit,
    OverSegmentSize,
    Unknown,
}

/// Each phrase has a space, so it cannot be part of a topic's name. The first match counts.
const PHRASES: [(&str, KafkaError); 13] = [
    ("transactional id authorization", KafkaError::TransactionalIdDenied),
    ("transaction timeout", KafkaError::TransactionTimeout),
    ("authorization failed", KafkaError::NotAuthorized),
    (NOT_AUTHORIZED, KafkaError::NotAuthorized),
    ("not enough in-sync replicas", KafkaError::TooFewReplicas),
    ("invalid timestamp", KafkaError::InvalidTimestamp),
    ("disk error", KafkaError::Disk),
    ("unsupported compression", KafkaError::UnsupportedCompression),
    // Azure Event Hubs refuses LZ4 with this error.
    ("message format on broker does not support", KafkaError::UnsupportedCompression),
    ("policy violation", KafkaError::PolicyViolation),
    ("throttles this client", KafkaError::Throttled),
    ("too large", KafkaError::OverMessageLimit),
    ("segment size", KafkaError::OverSegmentSize),
];

impl SendFailure {
    /// The fixed start of `reason` decides first, because the rest can quote a user's data.
    #[must_use]
    pub fn parse(reason: &str) -> Self {
        let error = KafkaError::parse(reason);
        let by_prefix = [
            ("invalid topic name", Self::InvalidTopic),
            ("record of ", Self::TooLarge),
            ("the row cannot be read", Self::UnreadableRow),
            ("the bridge of ", Self::UnmappedByBridge),
            ("the connector cannot map ", Self::UnmappedByConnector),
            ("the outbox has published with more partitions", Self::RestoredLayout),
            ("kafka.client.partitioner is ", Self::PartitionerConflict),
            ("the stored layout is invalid", Self::InvalidLayout),
            ("the topic's partitions are being checked", Self::PendingCheck),
            ("the outbox belongs to the Kafka cluster ", Self::ForeignCluster),
            ("refused by the broker", Self::Record(error)),
            ("the partition is not accepting writes", Self::Partition(error)),
            // Only the errors of the whole client quote the topic's name.
            ("topic `", Self::Client(error)),
            ("topic ", if error.is_denial() { Self::DeniedTopic } else { Self::MissingTopic }),
        ];
        let known = by_prefix.into_iter().find(|(prefix, _)| reason.starts_with(prefix));
        known.map_or(Self::Client(error), |(_, failure)| failure)
    }

    #[must_use]
    pub fn kafka_error(self) -> KafkaError {
        match self {
            Self::Record(error) | Self::Partition(error) | Self::Client(error) => error,
            Self::DeniedTopic => KafkaError::NotAuthorized,
            _ => KafkaError::Unknown,
        }
    }

    /// Whether the publisher itself sends nothing to the topic until an operator acts.
    #[must_use]
    pub fn stops_layout(self) -> bool {
        matches!(self, Self::RestoredLayout | Self::PartitionerConflict | Self::InvalidLayout)
    }

    /// Whether the topic's rows wait until an operator acts, because of the publisher or of the broker.
    #[must_use]
    pub fn is_refusal(self) -> bool {
        self.stops_layout() || self.kafka_error().stops_partition()
    }

    /// Returns a fix that loses no event.
    #[must_use]
    pub fn fix(self) -> &'static str {
        match self {
            Self::InvalidTopic => {
                "correct the writer, and pass a valid name to `brewctl outbox redrive --to-topic`"
            }
            Self::MissingTopic => "create the topic with `brewctl topics --topic`",
            Self::TooLarge => "raise kafka.max_message_bytes and the topic's max.message.bytes",
            Self::UnreadableRow => "correct the row's payload or headers",
            Self::UnmappedByBridge => "correct the mapping: run `bridge` again",
            Self::UnmappedByConnector => {
                "correct the mapping: change the connector's file and redrive the row"
            }
            Self::RestoredLayout => {
                "store the topic's present partition count: see `brewctl outbox repartition --help`"
            }
            Self::PartitionerConflict => "remove kafka.client.partitioner, and restart the publishers",
            Self::InvalidLayout => "undo the change to the topic's row in outbox_topics",
            Self::PendingCheck => "wait for the check; if it does not end, check the topic's leaders",
            Self::ForeignCluster => "correct kafka.brokers, or see `brewctl outbox move --dry-run`",
            Self::DeniedTopic | Self::Record(_) | Self::Partition(_) | Self::Client(_) => {
                self.kafka_error().fix()
            }
        }
    }
}

impl KafkaError {
    #[must_use]
    pub fn parse(message: &str) -> Self {
        let message = message.to_lowercase();
        PHRASES
            .into_iter()
            .find(|(phrase, _)| message.contains(phrase))
            .map_or(Self::Unknown, |(_, error)| error)
    }

    #[must_use]
    pub fn is_denial(self) -> bool {
        matches!(self, Self::NotAuthorized | Self::TransactionalIdDenied)
    }

    /// Whether the broker refuses a partition's writes until an operator acts.
    #[must_use]
    pub fn stops_partition(self) -> bool {
        self.stops_topic() || matches!(self, Self::TooFewReplicas | Self::Disk)
    }

    /// Whether the topic's other partitions would refuse writes too.
    #[must_use]
    pub fn stops_topic(self) -> bool {
        self.is_denial()
            || matches!(self, Self::InvalidTimestamp | Self::UnsupportedCompression | Self::PolicyViolation)
    }

    #[must_use]
    pub fn fix(self) -> &'static str {
        match self {
            Self::TransactionalIdDenied => {
                "grant the Kafka login Write on the transactional ids brew-relay-*"
            }
            Self::TransactionTimeout => {
                "raise the brokers' transaction.max.timeout.ms, or lower relay.send_deadline_cap_ms"
            }
            Self::NotAuthorized => "grant the Kafka login Write on the topic",
            Self::TooFewReplicas => {
                "bring the partition's replicas back in sync, or lower the topic's min.insync.replicas"
            }
            Self::InvalidTimestamp => {
                "check the clocks, and the topic's message.timestamp.before.max.ms and after.max.ms"
            }
            Self::Throttled => "raise the Kafka login's producer_byte_rate or request_percentage quota",
            Self::OverMessageLimit => "raise the topic's max.message.bytes to kafka.max_message_bytes",
            Self::OverSegmentSize => "raise the topic's segment.bytes to kafka.max_message_bytes",
            Self::UnsupportedCompression => {
                "set compression_type=none in kafka.client, and restart the publishers"
            }
            Self::Disk | Self::PolicyViolation | Self::Unknown => {
                "check the topic, its leaders and the brokers' logs"
            }
        }
    }
}

/// Describes a lasting refusal of writes to `topic`. Returns `None` if `reason` means that the topic is only missing,
/// or that a partition does not respond.
#[must_use]
pub fn refusal(topic: &str, reason: &str) -> Option<String> {
    let failure = SendFailure::parse(reason);
    match failure.kafka_error() {
        _ if failure.stops_layout() => Some(format!("topic {topic} is stopped: {reason}")),
        error if error.is_denial() => Some(format!("not authorized to write to {topic}")),
        error => error.stops_partition().then(|| format!("the broker refuses writes to {topic}: {reason}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_data_in_a_reason_do_not_change_its_cause() {
        assert!(PHRASES.iter().all(|(phrase, _)| !events::topic::is_name(phrase)));
        for (reason, expected) in [
            ("topic shop.timestamps is unknown to the broker", SendFailure::MissingTopic),
            ("topic throttles was not authorized by the ACLs for 600 s", SendFailure::DeniedTopic),
            ("topic `timestamps` has 3 partition(s), expected 6", SendFailure::Client(KafkaError::Unknown)),
            (
                "the bridge of t cannot map a row: \"not authorized\" is too large",
                SendFailure::UnmappedByBridge,
            ),
            (THROTTLED, SendFailure::Client(KafkaError::Throttled)),
        ] {
            assert_eq!(SendFailure::parse(reason), expected, "{reason}");
        }
    }

    #[test]
    fn problems_of_layouts_and_clusters_are_recognised() {
        use crate::{
            KafkaOptions, Partitioner,
            admin::compare_clusters,
            layout::{InvalidLayout, LayoutProblem},
        };

        let restored = LayoutProblem::Restored { topic: "a".to_owned(), stored: 6, found: 9 };
        let conflict = LayoutProblem::PartitionerConflict {
            configured: Partitioner::Crc32,
            stored: Partitioner::Murmur2,
        };
        let foreign = compare_clusters(&KafkaOptions::new("b:9092"), "old", Some("new")).unwrap_err();
        for (reason, expected) in [
            (restored.to_string(), SendFailure::RestoredLayout),
            (conflict.to_string(), SendFailure::PartitionerConflict),
            (LayoutProblem::from(InvalidLayout).to_string(), SendFailure::InvalidLayout),
            (LayoutProblem::PendingCheck.to_string(), SendFailure::PendingCheck),
            (foreign.to_string(), SendFailure::ForeignCluster),
        ] {
            assert_eq!(SendFailure::parse(&reason), expected, "{reason}");
        }
    }
}
