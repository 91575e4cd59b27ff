//! The settings of a consumer.

use std::num::NonZeroUsize;

use serde::Deserialize;

/// The settings of a [`Consumer`](super::Consumer).
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsumerOptions {
    /// The id of the Kafka consumer group.
    pub group: String,
    /// The topics to subscribe to.
    pub topics: Vec<String>,
    /// The number of group members to run. Each has its own partitions and applies one batch at a time.
    /// [`ConsumeMode::UntilIdle`] always runs one member.
    pub members: NonZeroUsize,
    /// The maximum number of records to apply in one transaction.
    pub batch_max_records: usize,
    /// After the first record of a batch arrives, the consumer waits at most this long for more records. A consumer
    /// under light load does not wait.
    pub batch_wait_ms: u64,
    /// Whether a dead letter blocks its aggregate, so that the aggregate's later records are dead-lettered too. If
    /// false, the later records are still applied.
    pub dead_letter_aggregates_wait: bool,
}

/// Determines when a consumer stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumeMode {
    /// Runs until shutdown.
    Forever,
    /// Stops when every assigned partition has been read to its end.
    UntilIdle,
}
