//! The errors of the inbox.

use sea_orm::DbErr;

/// An error from the inbox.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum Error {
    /// Inserting the event ids failed. The caller must roll back its transaction.
    #[error("failed to insert into the inbox")]
    Accept(#[source] DbErr),
    /// Reading or writing the blocked aggregates failed.
    #[error("failed to record dead letters in the inbox")]
    Waits(#[source] DbErr),
    /// Deleting old inbox rows failed.
    #[error("failed to prune the inbox")]
    Prune(#[source] DbErr),
    /// An operator's query or decision about dead letters failed.
    #[error("dead-letter query failed")]
    Operate(#[from] tokio_postgres::Error),
    /// The inbox's retention is too short: rows would be pruned while their events can still be redelivered.
    #[error(
        "`inbox.retention_ms` is {retention_ms}; it must exceed the sum of `retention.ms` and `segment.ms` \
         of topic `{topic}` ({kept}) and `inbox.longest_replay_ms` ({longest_replay_ms})"
    )]
    Forgets { retention_ms: u64, topic: String, kept: String, longest_replay_ms: u64 },
}
