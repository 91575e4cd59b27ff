//! The error of `outbox-publisher bridge`.

use outbox::bridge;

use crate::connector::Refusal;

/// The reason why `outbox-publisher bridge` failed.
#[derive(Debug, thiserror::Error)]
pub enum BridgeError {
    /// The settings are invalid.
    #[error(transparent)]
    Settings(#[from] crate::Error),
    /// `--source` does not select one of the listed sources.
    #[error("--source must be one of {0}")]
    Source(String),
    /// The connector's file cannot be read, or has options that a bridge cannot reproduce. The message names those
    /// options.
    #[error("--debezium: {0}")]
    Connector(String),
    /// The table or the mapping is unsuitable, or a statement failed.
    #[error(transparent)]
    Bridge(#[from] bridge::Error),
    /// The connection or an outbox operation failed.
    #[error(transparent)]
    Outbox(#[from] outbox::Error),
    /// A query failed.
    #[error("a query failed")]
    Database(#[from] tokio_postgres::Error),
    /// The mapping fails for every row that was tried.
    #[error("the mapping parks every sampled row: {0}")]
    ParksEveryRow(String),
    /// A dry run has found that the table's new rows, or their content, would not be published.
    #[error("{0}")]
    Objection(String),
}

impl From<Refusal> for BridgeError {
    fn from(Refusal(reason): Refusal) -> Self {
        Self::Connector(reason)
    }
}

pub(super) fn refuse(option: &str, rule: impl std::fmt::Display) -> BridgeError {
    crate::connector::refuse(option, rule).into()
}
