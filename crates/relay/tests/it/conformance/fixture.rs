//! The fixture for the conformance scenarios: an outbox, a topic, and replicas that all use one relay configuration.

use messaging::KafkaOptions;
use outbox::Wake;
use runtime::Health;
use testkit::{TestDatabase, history};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::driver::{Driver, TENANTS};

pub(crate) const PENDING: &str = "select count(*) from outbox where published_at is null";

/// Counts the Postgres sessions of all relays, including the deliberately incorrect relays.
const SESSIONS: &str = "select count(*) from pg_stat_activity
                         where datname = current_database() and application_name = 'brew-relay'";

pub(crate) struct Fixture {
    pub(crate) database: TestDatabase,
    pub(crate) kafka: KafkaOptions,
    pub(crate) topic: String,
    driver: Driver,
    wake: Wake,
    shutdown: CancellationToken,
    replicas: Vec<JoinHandle<()>>,
}

impl Fixture {
    /// Creates the outbox and the topic, but starts no replica.
    pub(crate) async fn new(driver: Driver) -> Self {
        let kafka = testkit::kafka();
        let topic = testkit::topic(&kafka, None).await;
        // The source name must be unique to this test, because exactly-once delivery uses it in Kafka transactional
        // ids.
        let source = format!("shop-{}", uuid::Uuid::new_v4().simple());
        if matches!(driver, Driver::ExactlyOnce) {
            testkit::progress_topic(&kafka, &source).await;
        }
        let database = match driver {
            Driver::Tenants => database_with_tenants(&source).await,
            _ => testkit::named_outbox(&source).await,
        };
        // Start with ids that are too large for an `f64` to represent exactly, to detect any conversion to a float.
        let large = "alter sequence outbox_id_seq restart with 9007199254740993";
        database.client().await.batch_execute(large).await.unwrap();
        if matches!(driver, Driver::Cdc | Driver::PooledCdc) {
            testkit::stream(&database).await;
        }
        let (wake, shutdown) = (Wake::default(), CancellationToken::new());
        Self { database, kafka, topic, driver, wake, shutdown, replicas: Vec::new() }
    }

    /// Starts one replica with the brokers in `kafka`, and returns its readiness.
    pub(crate) fn start_replica(&mut self, kafka: &KafkaOptions) -> Health {
        let health = Health::default();
        self.replicas.push(self.driver.start(&self.database, kafka, &self.wake, &health, &self.shutdown));
        health
    }

    /// Starts replicas and waits until all are connected, so that they all compete for the next rows.
    pub(crate) async fn start(&mut self, replicas: usize) {
        for _ in 0..replicas {
            self.start_replica(&self.kafka.clone());
        }
        let wanted = self.replicas.len() as i64;
        let connected = async || (self.database.number(SESSIONS).await >= wanted).then_some(());
        testkit::until("every replica to connect", connected).await;
    }

    /// Runs and commits `sql`, and then sends an in-process wake-up to the relays, as a writer does.
    pub(crate) async fn write(&self, sql: &str) {
        self.database.client().await.batch_execute(sql).await.unwrap();
        self.wake.wake();
    }

    /// Inserts `rows` events, distributed evenly over `aggregates` aggregates.
    pub(crate) async fn append(&self, rows: u32, aggregates: u32) {
        let topic = &self.topic;
        self.write(&format!(
            "insert into outbox (aggregate_id, topic, payload)
             select 'a-' || n * 7919 % {aggregates}, '{topic}', jsonb_build_object('n', n)
               from generate_series(1, {rows}) n"
        ))
        .await;
    }

    pub(crate) async fn number(&self, query: &str) -> i64 {
        self.database.number(query).await
    }

    pub(crate) async fn wait_for_zero(&self, what: &str, query: &str) {
        testkit::until(what, async || (self.number(query).await == 0).then_some(())).await;
    }

    /// Shuts down all replicas gracefully and waits for them to exit.
    pub(crate) async fn stop(&mut self) {
        self.shutdown.cancel();
        for replica in self.replicas.drain(..) {
            replica.await.unwrap();
        }
        self.shutdown = CancellationToken::new();
    }

    pub(crate) fn running(&self) -> bool {
        self.replicas.iter().all(|replica| !replica.is_finished())
    }

    /// Checks that every marked event is in `topic`, in order per aggregate. Returns the number of duplicates.
    pub(crate) async fn check_topic(&self, topic: &str) -> Result<usize, String> {
        let history = history(&testkit::read(topic).await);
        let marked =
            format!("select count(*) from outbox where topic = '{topic}' and published_at is not null");
        let lost = self.number(&marked).await - history.ids.len() as i64;
        if lost > 0 {
            return Err(format!("{lost} event(s) are marked but lost"));
        }
        match history.out_of_order()[..] {
            [] if matches!(self.driver, Driver::ExactlyOnce) && history.repeats > 0 => {
                Err(format!("{} repeats for a read_committed consumer", history.repeats))
            }
            [] => Ok(history.repeats),
            [first, ..] => {
                Err(format!("out of order, starting with {first}: {:?}", history.first_seen[first]))
            }
        }
    }
}

/// Creates a database with [`TENANTS`] outboxes. The scenarios use the first one. Each of the others has a row for a
/// missing topic. The relay keeps retrying those rows, so their outboxes keep competing for the shared connection.
async fn database_with_tenants(source: &str) -> TestDatabase {
    let database = testkit::database(Vec::new()).await;
    let client = database.client().await;
    for schema in (0..TENANTS).map(|n| format!("tenant_{n}")) {
        outbox::install::install(&client, &outbox::migrations(source), Some(&schema)).await.unwrap();
        if schema != "tenant_0" {
            database.execute(&format!("select {schema}.outbox_append('a', 'missing.{source}', '1')")).await;
        }
    }
    database.execute(&format!("alter database {} set search_path = tenant_0", database.name())).await;
    database
}
