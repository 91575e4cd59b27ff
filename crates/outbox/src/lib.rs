//! The Postgres side of the transactional outbox. This crate does not depend on Kafka.
//!
//! A service calls [`append_already_locked`] in the transaction of its business change. A relay opens a [`Session`],
//! [polls](Session::poll) for pending rows, [locks their shards](Session::lock_shards) and [fetches](Claim::fetch) the
//! rows. A shard is a group of aggregates, and a claim is the transaction that holds the shard locks. After sending the
//! rows, the relay [settles](Claim::settle) the claim, which marks the acknowledged rows as published and commits.
//! [`migrations()`] returns the migrations that create the tables.

#![allow(unexpected_cfgs, reason = "cargo fuzz sets `fuzzing`")]

mod admin;
mod append;
pub mod bridge;
mod cdc;
mod claim;
mod compat;
mod connection;
mod connector;
mod install;
#[doc(hidden)]
pub mod internal;
mod lane;
mod maintenance;
mod pgoutput;
mod replicas;
mod requeue_scan;
mod session;
#[doc(hidden)]
pub mod shared;
mod statements;
mod timers;
mod tls;
mod wake;
mod wal;

pub use admin::{
    control::{enable_binary, pause},
    explain::{Explanation, explain},
    parked::{Action, Parked, RowSelector, decide, parked},
    rename::rename,
    republish::{Selection, republish, require_unambiguous_ids},
    status::{Gauges, Status, denied_topics, gauges, has_pending_older_than, status},
};
pub use append::{NewEvent, append_already_locked};
#[cfg(fuzzing)]
pub use cdc::decode_pair;
pub use cdc::{
    Batch, CdcSetup, Change, Changes, Leader, Mark, Marks, Mode, PUBLICATION, SlotState, StartedStream,
    StreamStart, StreamStatus, check_stream, effective_mode, is_streaming, mode, remove_stream, set_mode,
    setup_stream,
};
pub use claim::{Blocked, Claim, PendingRow, Settlement};
pub use compat::*;
pub use connection::{connect_to, is_direct};
pub use database::Decider;
pub use install::{
    adopt, grant_roles_sql, hidden_tables, install, install_sql,
    migrations::migrations,
    missing_migrations,
    repair::{check_fixed_rows, has_foreign_table, is_inbox_only},
};
pub use lane::{CaughtUp, LANES, Progress, lane_of};
pub use maintenance::{MaintenanceOptions, MaintenanceReport, maintain_partitions};
pub use replicas::{Replica, replicas};
pub use requeue_scan::requeue_late_rows;
pub use session::{Pending, Session, SessionOptions};
pub use wake::{Wake, WakeOptions, listen, notify, notify_queue_usage};

/// The number of shards. A shard is a group of aggregates that a publisher locks as a unit. The number must never
/// change, because a change would put an aggregate's old and new rows in different shards. The rows could then be
/// published out of order.
pub const SHARDS: i16 = 64;

/// The largest JSON payload that [`append_already_locked`] accepts, in bytes. A broker's default limit is 1 MiB per
/// record, so this leaves space for the headers.
pub const MAX_PAYLOAD_BYTES: usize = 950_000;

/// An error from an outbox operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The insert failed. The caller's transaction must be rolled back.
    #[error("failed to append to the outbox")]
    Append(#[from] sea_orm::DbErr),
    /// A connection or a statement failed. Any open claim is lost, and the session must be dropped.
    #[error("outbox database error")]
    Session(#[from] tokio_postgres::Error),
    /// The database or its pooler did not answer in time. The request may still have taken effect.
    #[error("the outbox's database did not answer within {0:?}")]
    Silent(std::time::Duration),
    /// TLS cannot be set up.
    #[error("failed to set up TLS for the outbox database")]
    Tls(#[from] native_tls::Error),
    /// The URL has an unknown `sslmode`.
    #[error(
        "sslmode `{0}` in the URL must be one of disable, allow, prefer, require, verify-ca, verify-full"
    )]
    SslMode(String),
    /// A certificate or key file given in the URL cannot be read.
    #[error("failed to load the TLS file {} named in the URL", path.display())]
    TlsFile {
        /// The file's path.
        path: std::path::PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The URL sets only one of `sslcert` and `sslkey`.
    #[error("sslcert and sslkey in the URL must be set together; the server's CA goes in sslrootcert")]
    ClientCertificate,
    /// The task that sets up TLS was interrupted, for example by a shutdown of the runtime.
    #[error("failed to set up TLS for the outbox database")]
    TlsTask(#[from] tokio::task::JoinError),
    /// The `sslrootcert` file contains no certificate.
    #[error("no certificate in {}, the sslrootcert of the URL", .0.display())]
    NoCertificate(std::path::PathBuf),
    /// An operator tried to redrive, skip or discard a row that is neither parked (set aside for an operator) nor
    /// waiting for a retry. The row is pending, is published or does not exist.
    #[error("row {0} is not parked or waiting for a retry (`brewctl outbox parked` lists the rows that are)")]
    NotParked(i64),
    /// An operator has selected a row by an id that another row has too.
    #[error(
        "several rows have the id {0}, because the outbox's sequence was set back; `brewctl outbox` can select one \
         with --key, and `republish` also with --since and --until"
    )]
    AmbiguousId(i64),
    /// The event is too large for the outbox.
    #[error("payload of {bytes} bytes is over the limit of {limit}")]
    TooLarge {
        /// The payload's size as JSON.
        bytes: usize,
        /// The maximum size.
        limit: usize,
    },
    /// An event's field, the database URL or a part of the outbox's installation is invalid.
    #[error("{field} must {rule}")]
    Invalid {
        /// The name of the invalid value.
        field: &'static str,
        /// The rule that the value breaks.
        rule: &'static str,
    },
    /// Change data capture cannot start until an operator fixes the setup.
    #[error("{what}: {fix}")]
    NotReadyForCdc {
        /// The problem.
        what: String,
        /// How to fix the problem.
        fix: String,
    },
    /// The replication stream has failed. A new stream will start at the last LSN that was confirmed to the server.
    #[error("the replication stream failed")]
    Stream(#[from] pgwire_replication::PgWireError),
    /// The replication stream has ended.
    #[error("the replication stream was ended by the server")]
    StreamEnded,
    /// A message of the replication stream cannot be decoded.
    #[error("failed to decode the replication stream: {0}")]
    Decode(&'static str),
    /// The event cannot be written as JSON.
    #[error("failed to serialize the event as JSON")]
    Json(#[from] serde_json::Error),
}

impl Error {
    /// Whether the URL or the installation is invalid, so that a retry cannot help.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_operator(&self) -> bool {
        matches!(self, Self::Invalid { field, .. } if *field != tls::PASSWORD_SOURCE)
    }

    /// Whether the server has refused to continue the replication stream, or has sent an undecodable message.
    #[must_use]
    pub fn refuses_log(&self) -> bool {
        matches!(self, Self::Stream(pgwire_replication::PgWireError::Server(_)) | Self::Decode(_))
    }
}
