//! Everything that the relay of one outbox runs on.

use std::{
    sync::{Arc, atomic::AtomicI64},
    time::Duration,
};

use messaging::KafkaOptions;
use outbox::{SessionOptions, Wake};
use runtime::Health;
use tokio::sync::watch;
use tokio_postgres::Client;

use crate::{
    Observer, Options, Source, UpkeepOptions,
    connector::Connector,
    routing::{Layouts, cluster::LatestVerdict},
    shared::{Database, schema_of},
    state_log::StateLog,
    suspects::Suspects,
};

/// When a relay stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The relay runs until it is shut down.
    Forever,
    /// The relay stops when the outbox has no pending rows.
    UntilDrained,
}

/// Everything needed to publish one outbox. Create it with [`Setup::new`], and then change its fields.
#[derive(Clone)]
pub struct Setup {
    /// The outbox to publish.
    pub source: Source,
    /// The Kafka cluster to publish to.
    pub kafka: KafkaOptions,
    /// Batch sizes and timeouts.
    pub options: Options,
    /// Partition maintenance, which runs only in [`Mode::Forever`].
    pub upkeep: UpkeepOptions,
    /// Whether the relay runs until shutdown, or stops once the outbox is drained.
    pub mode: Mode,
    /// The relay reports here whether it is ready.
    pub health: Health,
    /// Called for each acknowledged record.
    pub observer: Option<Observer>,
    /// Lets a writer wake the relay after a commit, so that the relay does not wait for its next poll.
    pub wake: Wake,
    /// The connector whose slot is read, in connector mode.
    pub connector: Option<Arc<Connector>>,

    // The remaining fields are the state of a running relay.
    pub(crate) database: Arc<Database>,
    /// The schema that is specified in `source.url`.
    pub(crate) schema: Option<String>,
    /// The source's name in the settings. All outboxes that match one schema pattern have the same value.
    pub(crate) configured_name: String,
    /// This outbox's position, from 0 to 1, in the slow round. The slow round is the cycle in which each outbox of a
    /// database does its periodic work.
    pub(crate) moment: f64,
    /// The number of rows published since this replica last updated `outbox_replicas`.
    pub(crate) unannounced_rows: Arc<AtomicI64>,
    /// The latest problem with Kafka that concerns no single row. The relay stores it for `doctor`.
    pub(crate) kafka_problem: watch::Sender<String>,
    pub(crate) cluster: LatestVerdict,
    pub(crate) layouts: Arc<Layouts>,
    pub(crate) suspects: Suspects,
    pub(crate) log: Arc<StateLog>,
}

impl Setup {
    /// Creates the setup of a relay that runs until shutdown, with the default settings.
    #[must_use]
    pub fn new(source: Source, kafka: KafkaOptions) -> Self {
        let database = Arc::new(Database::new(&source.name, false, 1));
        Self::in_database(source, kafka, database)
    }

    fn in_database(source: Source, kafka: KafkaOptions, database: Arc<Database>) -> Self {
        Self {
            options: Options::default(),
            upkeep: UpkeepOptions::default(),
            mode: Mode::Forever,
            health: Health::default(),
            observer: None,
            wake: Wake::default(),
            connector: None,
            schema: schema_of(&source.url),
            configured_name: source.name.clone(),
            moment: fastrand::f64(),
            unannounced_rows: Arc::default(),
            kafka_problem: watch::Sender::default(),
            cluster: LatestVerdict::default(),
            layouts: Arc::default(),
            suspects: Suspects::default(),
            log: Arc::new(StateLog::new(&source.name)),
            source,
            kafka,
            database,
        }
    }

    /// Returns these settings with a new state for `source`. That is this setup's own source, or one of its tenants. A
    /// tenant is an outbox whose schema matches the source's schema pattern.
    pub(crate) fn for_outbox(&self, source: Source, database: &Arc<Database>) -> Self {
        let Self { kafka, options, upkeep, mode, health, observer, wake, connector, .. } = self.clone();
        let configured_name = self.source.name.clone();
        let new = Self::in_database(source, kafka, Arc::clone(database));
        Self { options, upkeep, mode, health, observer, wake, connector, configured_name, ..new }
    }

    /// Adds this outbox to its database's count of outboxes, and reports the outbox as not ready until its relay has
    /// connected.
    pub(crate) fn register(&self) {
        self.database.count_outboxes(1);
        self.health.not_ready(self.health_part(), "not connected yet");
    }

    /// The wait before periodic work is repeated: `interval`, or longer if the database has many outboxes.
    pub(crate) fn round_wait(&self, interval: Duration) -> Duration {
        self.database.round_wait(self.moment, interval)
    }

    /// Returns the options for a session that bypasses the pooler.
    pub(crate) fn direct_session(&self) -> SessionOptions {
        self.options.direct_session(&self.source)
    }

    /// Runs quick queries on the database's `checks` connection.
    pub(crate) async fn with_client<T>(
        &self,
        work: impl AsyncFnOnce(&mut Client) -> Result<T, outbox::Error>,
    ) -> Result<T, outbox::Error> {
        self.database.checks.with_client(&self.direct_session(), work).await
    }

    /// Runs `work`, which may take minutes, on the database's `maintenance` connection.
    pub(crate) async fn with_maintenance_client<T>(
        &self,
        work: impl AsyncFnOnce(&mut Client) -> Result<T, outbox::Error>,
    ) -> Result<T, outbox::Error> {
        self.database.maintenance.with_client(&self.direct_session(), work).await
    }

    pub(crate) fn client_id(&self) -> String {
        format!("brew-relay-{}", self.database.name)
    }

    /// The relay's name in `/readyz`.
    pub(crate) fn health_part(&self) -> String {
        format!("relay of {}", self.source.name)
    }
}
