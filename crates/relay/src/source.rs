//! The settings of one outbox.

use database::{ConnectionString, ConnectionStringError};
use serde::Deserialize;

/// The delivery guarantee for consumers of the topics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Delivery {
    /// Every event is delivered. Some are delivered again after a failure.
    #[default]
    AtLeastOnce,
    /// A `read_committed` consumer sees every event exactly once. Each batch is a Kafka transaction. The shards are
    /// divided into four lanes, and one replica at a time serves each lane.
    ExactlyOnce,
}

/// The publish mode that a publisher stores in the outbox when it starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WantedMode {
    /// Leaves the stored mode unchanged. An operator can set it with `brewctl outbox mode`.
    #[default]
    AsSet,
    /// Switches the outbox to polling the table.
    Polling,
    /// Switches the outbox to reading the WAL.
    Cdc,
}

impl WantedMode {
    pub(crate) fn wanted(self) -> Option<outbox::cdc::Mode> {
        match self {
            Self::AsSet => None,
            Self::Polling => Some(outbox::cdc::Mode::Polling),
            Self::Cdc => Some(outbox::cdc::Mode::Cdc),
        }
    }
}

/// The connection and publishing settings of one outbox.
#[derive(Clone)]
pub struct Source {
    /// The outbox's name in logs and readiness checks. It does not affect the `outbox-source` header, whose value is
    /// stored in the database.
    pub name: String,
    /// The database URL, in the form `postgres://user:password@host:port/name`.
    pub url: String,
    /// A URL that connects directly to Postgres. It differs from `url` only if `url` points to a connection pooler in
    /// transaction mode. The relay uses the direct URL for work that needs its own session, such as `LISTEN` and
    /// partition maintenance.
    pub direct_url: String,
    /// Whether to `LISTEN` for wake-ups from writers in other processes.
    pub listen: bool,
    /// Whether this replica stands by at low load while another replica is publishing. Set it to false for a relay in
    /// the writer's process, because such a relay learns of the writer's commits before any other replica does.
    pub stands_by: bool,
    /// Whether to use prepared statements. Set it to false behind a transaction-mode pooler that does not support
    /// prepared statements, such as PgBouncer before 1.21.
    pub prepared: bool,
    /// The number of workers, each with its own connection and producer. Only the first worker runs at low load. The
    /// other workers start publishing when there is a backlog.
    pub workers: usize,
    /// The delivery guarantee. [`Delivery::ExactlyOnce`] always runs four workers and ignores `workers`.
    pub delivery: Delivery,
    /// The publish mode to set at start-up.
    pub mode: WantedMode,
}

/// The `Debug` output omits the URLs, because they may contain a password.
impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Source")
            .field("name", &self.name)
            .field("delivery", &self.delivery)
            .field("mode", &self.mode)
            .finish_non_exhaustive()
    }
}

impl Source {
    /// Creates the settings for an outbox that is not behind a pooler. Its relay has one worker and does not `LISTEN`.
    #[must_use]
    pub fn new(name: &str, url: &str) -> Self {
        let (name, url) = (name.to_owned(), url.to_owned());
        Self {
            name,
            direct_url: url.clone(),
            url,
            listen: false,
            stands_by: true,
            prepared: true,
            workers: 1,
            delivery: Delivery::AtLeastOnce,
            mode: WantedMode::AsSet,
        }
    }

    /// Returns the settings for the outbox in `schema`, under the name `NAME/SCHEMA`. Call this on a source whose URL
    /// has a schema pattern, such as `?schema=tenant_*`.
    pub fn tenant(&self, schema: &str) -> Result<Self, ConnectionStringError> {
        Ok(Self {
            name: format!("{}/{schema}", self.name),
            url: ConnectionString::with_schema(&self.url, schema)?,
            direct_url: ConnectionString::with_schema(&self.direct_url, schema)?,
            ..self.clone()
        })
    }
}
