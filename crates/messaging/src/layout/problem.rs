//! Why a layout cannot be used.

use crate::Partitioner;

/// Why no record is sent to a topic. [`SendFailure`](crate::send_failure::SendFailure) parses the start of each text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum LayoutProblem {
    /// A restore has undone a cut, so the stored count would move keys back without a header.
    #[error(
        "the outbox has published with more partitions than the {stored} that it has stored: see `brewctl \
         outbox repartition --topic {topic} --partitions {found} --dry-run`"
    )]
    Restored { topic: String, stored: usize, found: usize },
    /// The setting would move keys.
    #[error("kafka.client.partitioner is {}, but the outbox has stored {}", configured.name(), stored.name())]
    PartitionerConflict { configured: Partitioner, stored: Partitioner },
    /// Somebody has edited the stored layout.
    #[error(transparent)]
    Invalid(#[from] super::InvalidLayout),
    /// Kafka reports another count than the stored one, and the cause is not known yet.
    #[error("the topic's partitions are being checked")]
    PendingCheck,
}
