//! The outbox: events written in the transaction that makes them true, and handed to a relay shard by shard. Knows
//! no broker.
//!
//! A service calls [`append`] inside its own transaction. A relay opens a [`Session`], [polls](Session::poll) for
//! work, [locks shards](Session::lock_shards), [fetches](Claim::fetch) their rows and [settles](Claim::settle) them.
//! [`migrations`] makes the tables.

#![allow(unexpected_cfgs, reason = "cargo fuzz sets `fuzzing`")]

pub mod adopt;
mod append;
mod claim;
mod compat;
mod connection;
mod explain;
mod install;
mod lane;
mod late;
mod migrations;
mod operate;
mod rename;
mod repair;
mod replicas;
mod republish;
mod session;
mod statements;
mod status;
mod stream;
mod tls;
mod upkeep;
mod wake;

pub use append::{NewEvent, append, append_all};
pub use claim::{Blocked, Claim, PendingRow, Settlement};
pub use compat::{ClaimLimits, Sent};
pub use connection::{connect, connect_to, connect_to_primary, is_direct};
pub use database::Decider;
pub use explain::{Explanation, explain};
pub use install::{grant_roles_sql, install, install_sql, missing_migrations};
pub use lane::{CaughtUp, LANES, Progress, lane_of};
pub use late::recall_late;
pub use migrations::migrations;
pub use operate::{Action, Parked, decide, enable_binary, parked, pause};
pub use rename::rename;
pub use repair::{check_fixed_rows, has_foreign_table, missing_objects};
pub use replicas::{Replica, replicas};
pub use republish::{Selection, republish};
pub use session::{Pending, Session, SessionOptions};
pub use status::{Gauges, Status, denied_topics, gauges, has_pending_older_than, status};
#[cfg(fuzzing)]
pub use stream::decode_pair;
pub use stream::{
    Batch, Begin, Begun, Change, Changes, Found, Keeper, Look, Mark, Marks, Mode, PUBLICATION, SlotState,
    check as check_stream, mode, remove as remove_stream, set_mode, setup as setup_stream, streams, way,
};
pub use upkeep::{Kept, Upkeep, keep};
pub use wake::{Wake, WakeOptions, listen, notify, notify_queue_usage};

/// How many shards there are. Frozen: a change would put one aggregate in two shards at once.
pub const SHARDS: i16 = 64;

/// Largest payload that [`append`] takes, as JSON, in bytes: below every broker's default limit of 1 MiB, with room for
/// headers.
pub const MAX_PAYLOAD_BYTES: usize = 950_000;

/// What went wrong with the outbox.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The insert failed; the caller's transaction is of no more use.
    #[error("failed to append to the outbox")]
    Append(#[from] sea_orm::DbErr),
    /// The relay's session, or a statement in it. The claim is lost and the session is of no more use.
    #[error("outbox database error")]
    Session(#[from] tokio_postgres::Error),
    /// The database, or a pooler before it, takes what it is asked and does not answer. What it was asked may be done.
    #[error("the outbox's database did not answer within {0:?}")]
    Silent(std::time::Duration),
    /// TLS cannot be set up.
    #[error("failed to set up TLS for the outbox database")]
    Tls(#[from] native_tls::Error),
    /// The URL wants TLS in a way that there is not.
    #[error(
        "sslmode `{0}` in the URL must be one of disable, allow, prefer, require, verify-ca, verify-full"
    )]
    SslMode(String),
    /// A file that the URL names for TLS cannot be read.
    #[error("failed to load the TLS file {} named in the URL", path.display())]
    TlsFile {
        /// The file.
        path: std::path::PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The URL names one of the two only.
    #[error("sslcert and sslkey in the URL must be set together")]
    ClientCertificate,
    /// Setting up TLS was cut short, as by the end of the runtime.
    #[error("failed to set up TLS for the outbox database")]
    TlsTask(#[from] tokio::task::JoinError),
    /// A file of authorities has none.
    #[error("no certificate in {}, the sslrootcert of the URL", .0.display())]
    NoCertificate(std::path::PathBuf),
    /// Nothing is to be decided about this row: it can be sent, is sent, or is not there.
    #[error("row {0} is not parked or waiting for a retry (`brewctl outbox parked` lists the rows that are)")]
    NotParked(i64),
    /// The event is too large for the outbox.
    #[error("payload of {bytes} bytes is over the limit of {limit}")]
    TooLarge {
        /// Its size as JSON.
        bytes: usize,
        /// The largest that is taken.
        limit: usize,
    },
    /// The event has a field that no record can have.
    #[error("{field} must {rule}")]
    Invalid {
        /// Which.
        field: &'static str,
        /// What it must be.
        rule: &'static str,
    },
    /// Change data capture cannot begin before somebody does something.
    #[error("{what}: {fix}")]
    NotReadyForCdc {
        /// What is wrong.
        what: String,
        /// What to do.
        fix: String,
    },
    /// The replication stream has failed; another begins where this one was confirmed.
    #[error("the replication stream failed")]
    Stream(#[from] pgwire_replication::PgWireError),
    /// The replication stream has ended.
    #[error("the replication stream was ended by the server")]
    StreamEnded,
    /// The replication stream says something that is not understood.
    #[error("failed to decode the replication stream: {0}")]
    Decode(&'static str),
    /// The event cannot be written as JSON.
    #[error("failed to serialize the event as JSON")]
    Json(#[from] serde_json::Error),
}

impl Error {
    /// Whether the server has refused to continue the replication stream, or has sent what cannot be decoded.
    #[must_use]
    pub fn refuses_log(&self) -> bool {
        matches!(self, Self::Stream(pgwire_replication::PgWireError::Server(_)) | Self::Decode(_))
    }
}
