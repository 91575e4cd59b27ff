//! The error type that all commands share.

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The settings do not configure any outbox to publish.
    #[error("no outbox to publish: set DATABASE_URL, or sources.<name>.url as in BREW__SOURCES__ORDERS__URL")]
    NoSources,
    /// The named source has no database URL.
    #[error("sources.{0}.url is empty")]
    NoUrl(String),
    /// The relay's settings are invalid.
    #[error(transparent)]
    Relay(#[from] relay::Error),
    /// The named source combines exactly-once delivery with CDC mode, which is not supported.
    #[error("sources.{0}: delivery = \"exactly-once\" requires polling, so mode cannot be \"cdc\"")]
    ExactlyOnceCdc(String),
    /// A migration failed, or the schema was not ready in time.
    #[error(transparent)]
    Migrate(#[from] database::Error),
    /// `setup-cdc` or a check of connector mode failed for the named source.
    #[error("sources.{0}")]
    Cdc(String, #[source] outbox::Error),
    /// A supervised task or the health check failed.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
}

impl Error {
    /// Describes why a command failed for the source `name`.
    pub(crate) fn of_source(name: &str, why: &str) -> Self {
        database::Error::Database(sea_orm::DbErr::Migration(format!("sources.{name}: {why}"))).into()
    }
}
