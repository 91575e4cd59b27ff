//! The error type that all commands share.

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The settings do not configure any outbox to publish.
    #[error("no outbox to publish: set DATABASE_URL, or sources.<name>.url as in BREW__SOURCES__ORDERS__URL")]
    NoSources,
    /// `--dry-run` was given without a connector.
    #[error(
        "--dry-run needs a connector: pass --debezium, or set sources.NAME.debezium; to check an outbox, run `doctor`"
    )]
    NoConnector,
    /// The named source has no database URL.
    #[error("sources.{0}.url is empty")]
    NoUrl(String),
    /// The relay's settings are invalid.
    #[error(transparent)]
    Relay(#[from] relay::Error),
    /// The named source combines exactly-once delivery with CDC mode, which is not supported.
    #[error("sources.{0}: delivery = \"exactly-once\" requires polling, so mode cannot be \"cdc\"")]
    ExactlyOnceCdc(String),
    /// The schema was not ready in time.
    #[error(transparent)]
    Schema(#[from] database::Error),
    /// A query or a check failed for the named source.
    #[error("sources.{0}")]
    Source(String, #[source] outbox::Error),
    /// A supervised task or the health check failed.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
}
