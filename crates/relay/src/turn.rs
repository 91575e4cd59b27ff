//! The result of one iteration of the publish loop. The public API calls an iteration a "turn".

use std::sync::Arc;

use messaging::producer::{Ack, ProducerFailure};

/// A callback that the relay calls for each acknowledged record, before it marks the record's row as published.
pub type Observer = Arc<dyn Fn(&Published<'_>) + Send + Sync>;

/// A record that the broker has acknowledged.
#[derive(Debug, Clone, Copy)]
pub struct Published<'c> {
    /// The row's id.
    pub outbox_id: i64,
    /// The event's aggregate, which is also the record key.
    pub aggregate_id: &'c str,
    /// The record's topic.
    pub topic: &'c str,
    /// The record's partition and offset.
    pub ack: Ack,
}

/// The result of one iteration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Nothing is pending.
    Idle,
    /// Rows may be pending, but other workers are publishing them.
    Elsewhere,
    /// Rows are pending, but another replica owns their lane. A lane is a group of shards in exactly-once delivery. The
    /// owner keeps the lane until its Postgres connection closes.
    Standby,
    /// Rows were fetched, but the batch made no progress. No row was published, no retry was scheduled, and no row was
    /// parked (set aside for an operator).
    Held,
    /// The batch made progress. Kafka may still have rejected some of its rows. The relay logs those rejections.
    Moved {
        /// The number of rows acknowledged and marked.
        rows: usize,
    },
}

/// Why an iteration failed. Unless the database failed, the rows that Kafka acknowledged are still marked as published.
/// All other rows stay pending.
#[derive(Debug, thiserror::Error)]
pub enum TurnError {
    /// Postgres is unreachable or has ended the session. The batch's transaction is lost, so no row was marked as
    /// published.
    #[error("outbox operation failed")]
    Outbox(#[from] outbox::Error),
    /// Kafka is unreachable, or is another cluster than the outbox's.
    #[error("the Kafka producer is unavailable")]
    Kafka(#[from] messaging::Error),
    /// In exactly-once delivery, a progress record cannot be parsed. Such a record lists the events that a Kafka
    /// transaction published. The affected worker sends nothing, because it might otherwise send those events twice.
    #[error("the progress record at {topic}[{partition}]@{offset} cannot be read")]
    Progress {
        /// The topic that holds the progress records.
        topic: String,
        /// The record's partition.
        partition: i32,
        /// The record's offset.
        offset: i64,
    },
    /// Kafka did not acknowledge the whole batch.
    #[error("only {acknowledged} row(s) of the batch were acknowledged: {failure}")]
    Send {
        /// The number of rows that were acknowledged and marked.
        acknowledged: usize,
        /// The reason why the remaining rows were not acknowledged.
        failure: ProducerFailure,
    },
}

impl Turn {
    pub(crate) fn published(self) -> usize {
        if let Self::Moved { rows } = self { rows } else { 0 }
    }
}
