//! The error of the restore check and of the check that events flow.

use messaging::consumer::ApplyError;
use sea_orm::DbErr;

/// The reason why a restore check, or a check that events are flowing, did not finish. Both are safe to run again.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A query failed.
    #[error("database error")]
    Database(#[from] DbErr),
    /// A Kafka request failed.
    #[error(transparent)]
    Kafka(#[from] messaging::Error),
    /// An operation on the inbox failed.
    #[error(transparent)]
    Inbox(#[from] inbox::Error),
    /// The service could not apply an event.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The column `restore_check.checkpoint` is invalid. It holds the Kafka offsets at which the restore check starts
    /// reading.
    #[error("invalid restore_check.checkpoint")]
    Checkpoint(#[from] serde_json::Error),
    /// This run of the restore check is no longer needed. Either another replica has finished the check, or the
    /// database was restarted or restored again during the run.
    #[error("the restore check was superseded")]
    Superseded,
    /// An old dump was restored over the existing database. The dump has no `restore_check` table, so the restore left
    /// the existing table in place. The Kafka offsets in that table are newer than the restored data, so they cannot be
    /// trusted.
    #[error(
        "a dump with an older schema was restored over this database; restore it into an empty one and migrate"
    )]
    PartialRestore,
    /// A [`Probe`](super::progress::Probe) timed out. The string names the outbox, consumer or other service that did
    /// not catch up.
    #[error("still waiting for {0}")]
    Stalled(&'static str),
}
