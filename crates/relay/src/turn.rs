//! One turn of a relay: what it came to, and what is told of it.

use std::sync::Arc;

use messaging::{Ack, ProducerFailure};

/// Is told of each record that the broker has, before its row is marked.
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

/// What one turn came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Nothing is pending.
    Idle,
    /// Something is pending, in shards that others hold.
    Elsewhere,
    /// Something is pending, in a lane that another replica keeps for as long as it lives.
    Standby,
    /// Something is pending, and nothing of it could be sent or set aside now.
    Held,
    /// All went well: so many rows were acknowledged and marked. Others may have been set aside, which is said in
    /// the log.
    Moved {
        /// How many.
        rows: usize,
    },
}

/// Why a turn did not go well. Rows that were acknowledged are marked all the same, unless the database is the
/// reason; all others stay pending and are read again from the shard's first pending row.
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
