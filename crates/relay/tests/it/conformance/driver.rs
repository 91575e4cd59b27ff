//! The relay configurations that the conformance scenarios run against.

use messaging::KafkaOptions;
use outbox::Wake;
use relay::{Delivery, Mode, Source};
use runtime::Health;
use testkit::{TestDatabase, relay_options, relay_setup};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::incorrect::{self, Mistake};

/// The number of outboxes that [`Driver::Tenants`] publishes. There are more outboxes than that publisher has
/// connections.
pub(crate) const TENANTS: usize = 6;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Driver {
    /// A standalone publisher that polls the table.
    Polling,
    /// A publisher with exactly-once delivery, which sends each batch as a Kafka transaction.
    ExactlyOnce,
    /// A publisher in CDC mode: one replica reads the WAL, and the others stand by.
    Cdc,
    /// A polling publisher whose requests are slow, so that it adds Kafka clients.
    PooledPolling,
    /// The same in CDC mode.
    PooledCdc,
    /// A relay in the writer's process, which gets an in-process wake-up after each commit.
    InProcess,
    /// A publisher of [`TENANTS`] outboxes, which take turns on one connection and one producer.
    Tenants,
    /// A deliberately incorrect relay, which must fail a scenario.
    Incorrect(Mistake),
}

impl Driver {
    /// Starts one replica, which runs until `shutdown`.
    pub(crate) fn start(
        self,
        database: &TestDatabase,
        kafka: &KafkaOptions,
        wake: &Wake,
        health: &Health,
        shutdown: &CancellationToken,
    ) -> JoinHandle<()> {
        let shutdown = shutdown.clone();
        let mut setup = relay_setup(&database.url, kafka, relay_options(), Mode::Forever);
        setup.health = health.clone();
        match self {
            Self::Polling | Self::Cdc => {}
            Self::PooledPolling | Self::PooledCdc => {
                setup.kafka.client.insert("linger_ms".to_owned(), "20".into());
            }
            Self::ExactlyOnce => setup.source.delivery = Delivery::ExactlyOnce,
            Self::InProcess => setup.wake = wake.clone(),
            Self::Tenants => {
                setup.source = Source::new("tenants", &format!("{}?schema=tenant_*", database.url));
                setup.options.max_connections = 5;
            }
            Self::Incorrect(mistake) => {
                let database = TestDatabase { url: database.url.clone() };
                return tokio::spawn(incorrect::run(mistake, database, kafka.clone(), shutdown));
            }
        }
        tokio::spawn(async move {
            relay::run(vec![setup], shutdown).await.unwrap();
        })
    }
}
