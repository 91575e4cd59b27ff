//! The error type of this crate.

use database::schema::UNREACHED_SCHEMA;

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
    /// The URL's `password_file` or `password_command` has failed. A later attempt may succeed.
    #[error("the database URL's password_file or password_command must supply a password")]
    PasswordUnavailable,
    /// The session would use another schema than the URL names, because a pooler has ignored it.
    #[error("the connection must {UNREACHED_SCHEMA}")]
    UnreachedSchema,
    /// The outbox lacks a migration.
    #[error("the outbox must be upgraded with `outbox-publisher migrate`")]
    Outdated,
    /// A connector's spill lacks a migration. The text is the `migrate` command that selects the spill's schema.
    #[error("the outbox must be upgraded with `{0}`")]
    OutdatedSpill(String),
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
    /// A command has waited in vain for the publishers' running claims.
    #[error(
        "a publisher's batch has not ended within {0:?}; check that publisher, or stop it, and try again"
    )]
    ClaimsRunning(std::time::Duration),
    /// The pause of a `repartition` has ended before its cut was stored.
    #[error("another command has paused or resumed the outbox meanwhile; run this one again")]
    PauseEnded,
    /// The topic's stored layout is no longer the one that the caller has read.
    #[error("the stored layout of the topic {0} has changed meanwhile; try again")]
    LayoutChanged(String),
    /// The caller has read progress records from a cluster that is not the outbox's any more.
    #[error("the outbox has moved to another Kafka cluster meanwhile")]
    Moved,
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
    #[must_use]
    pub fn needs_operator(&self) -> bool {
        matches!(self, Self::Invalid { .. } | Self::UnreachedSchema | Self::Outdated | Self::OutdatedSpill(_))
    }

    /// Whether the server has refused to continue the replication stream, or has sent an undecodable message.
    #[must_use]
    pub fn refuses_log(&self) -> bool {
        matches!(self, Self::Stream(pgwire_replication::PgWireError::Server(_)) | Self::Decode(_))
    }
}
