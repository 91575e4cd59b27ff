//! The input and the result of a relay run.

use std::{
    sync::{Arc, atomic::AtomicI64},
    time::Duration,
};

use outbox::Wake;
use runtime::Health;
use tokio::sync::watch;

use crate::{
    Observer, Options, SharedOptions, Source, Target,
    connector::Connector,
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

/// Everything needed to publish one outbox.
#[derive(Clone)]
pub struct Setup {
    /// The outbox to publish.
    pub source: Source,
    /// The Kafka cluster to publish to.
    pub target: Target,
    /// Batch sizes and timeouts.
    pub options: Options,
    /// Whether the relay runs until shutdown, or stops once the outbox is drained.
    pub mode: Mode,
    /// The relay reports here whether it is ready.
    pub health: Health,
    /// Called for each acknowledged record.
    pub observer: Option<Observer>,
    /// Lets a writer wake the relay after a commit, so that the relay does not wait for its next poll.
    pub wake: Wake,
}

/// The configuration of one running outbox. A new setting goes into [`SharedOptions`].
#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) source: Source,
    pub(crate) target: Target,
    pub(crate) options: Options,
    pub(crate) mode: Mode,
    pub(crate) health: Health,
    pub(crate) observer: Option<Observer>,
    pub(crate) wake: Wake,
    pub(crate) shared: Arc<SharedOptions>,
    pub(crate) connector: Option<Arc<Connector>>,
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
    pub(crate) suspects: Suspects,
    pub(crate) log: Arc<StateLog>,
}

impl Config {
    pub(crate) fn new(setup: Setup, shared: &SharedOptions, database: Arc<Database>) -> Self {
        let Setup { source, target, options, mode, health, observer, wake } = setup;
        Self {
            schema: schema_of(&source.url),
            configured_name: source.name.clone(),
            moment: fastrand::f64(),
            unannounced_rows: Arc::default(),
            kafka_problem: watch::Sender::default(),
            suspects: Suspects::default(),
            log: Arc::new(StateLog::new(&source.name)),
            connector: shared.connectors.get(&source.name).cloned(),
            shared: Arc::new(shared.clone()),
            source,
            target,
            options,
            mode,
            health,
            observer,
            wake,
            database,
        }
    }

    /// Derives the setup of one tenant. A tenant is an outbox whose schema matches this setup's schema pattern.
    pub(crate) fn for_tenant(&self, source: Source) -> Self {
        Self {
            schema: schema_of(&source.url),
            moment: fastrand::f64(),
            unannounced_rows: Arc::default(),
            kafka_problem: watch::Sender::default(),
            suspects: Suspects::default(),
            log: Arc::new(StateLog::new(&source.name)),
            source,
            ..self.clone()
        }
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

    pub(crate) fn client_id(&self) -> String {
        format!("brew-relay-{}", self.database.name)
    }

    /// The relay's name in `/readyz`.
    pub(crate) fn health_part(&self) -> String {
        format!("relay of {}", self.source.name)
    }
}
