//! The result of one iteration of the publish loop, which the public API calls a turn.

use std::sync::Arc;

use messaging::{Ack, ProducerFailure};

/// Called for each acknowledged record, before its row is marked.
pub type Observer = Arc<dyn Fn(&Published<'_>) + Send + Sync>;

/// A record that the broker has.
#[derive(Debug, Clone, Copy)]
pub struct Published<'c> {
    /// The row's id.
    pub outbox_id: i64,
    /// Whose event.
    pub aggregate_id: &'c str,
    /// Where it is.
    pub topic: &'c str,
    /// Where it is.
    pub ack: Ack,
}

/// The result of one iteration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Nothing is pending.
    Idle,
    /// Rows may be pending, but other workers are publishing them.
    Elsewhere,
    /// Rows are pending, but another replica owns their shards for as long as its session lasts.
    Standby,
    /// Rows were fetched, but none could be sent, scheduled for a retry or parked.
    Held,
    /// The batch made progress. Some rows may have been rejected, which is logged.
    Moved {
        /// The number of rows acknowledged and marked.
        rows: usize,
    },
}

/// Why an iteration failed. Acknowledged rows are still marked, unless the database failed. The others stay pending.
#[derive(Debug, thiserror::Error)]
pub enum TurnError {
    /// The database is away, or has ended the session: the claim is lost, and nothing was marked.
    #[error("outbox operation failed")]
    Outbox(#[from] outbox::Error),
    /// The broker is away; no claim was made.
    #[error("the Kafka producer is unavailable")]
    Kafka(#[from] messaging::Error),
    /// A progress record that this version cannot read. Nothing is sent in its lane, or it might be sent twice.
    #[error("the progress record at {topic}[{partition}]@{offset} cannot be read")]
    Progress {
        /// Where it is.
        topic: String,
        /// Where it is.
        partition: i32,
        /// Where it is.
        offset: i64,
    },
    /// A batch was not acknowledged whole; so many rows were.
    #[error("only {acknowledged} row(s) of the batch were acknowledged: {failure}")]
    Send {
        /// Acknowledged and marked.
        acknowledged: usize,
        /// Why not all.
        failure: ProducerFailure,
    },
}

impl Turn {
    pub(crate) fn published(self) -> usize {
        if let Self::Moved { rows } = self { rows } else { 0 }
    }
}
