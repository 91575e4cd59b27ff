//! The fixture for tests of a bridge, which is a trigger that copies rows from an application's own outbox table to
//! Brew's outbox. The fixture is an application's database, with Brew's outbox in the schema `brew`.

use std::{collections::BTreeMap, time::Duration};

use messaging::{KafkaOptions, Received};
use testkit::{Service, TestDatabase, run_to_end};
use tokio_postgres::Client;
use tokio_util::sync::CancellationToken;

use crate::common::PROGRAM;

/// The default table of Debezium's outbox router, and a business table with three aggregates.
pub(crate) const DEBEZIUM_TABLE: &str = "
    create table outbox (
        id uuid primary key default gen_random_uuid(), aggregatetype varchar(255) not null,
        aggregateid varchar(255) not null, type varchar(255) not null, payload jsonb);
    create table orders as select 'a' || n as id, 0 as version from generate_series(0, 2) n;
    alter table orders add primary key (id);
    create table versions (event uuid primary key, version integer);";

pub(crate) struct Bridged {
    pub(crate) database: TestDatabase,
    /// The URL for Brew's commands.
    pub(crate) url: String,
    pub(crate) topic: String,
}

impl Bridged {
    /// Creates a topic and a database, and runs `sql` in the database. The fixture replaces the word `TOPIC` with the
    /// topic's name in all SQL and command-line arguments.
    pub(crate) async fn new(sql: &str) -> Self {
        Self::on(testkit::database(Vec::new()).await, &testkit::kafka(), sql).await
    }

    pub(crate) async fn on(database: TestDatabase, kafka: &KafkaOptions, sql: &str) -> Self {
        let topic = testkit::topic(kafka, None).await;
        // Set the search path, so that the application's tables are not hidden by Brew's. The tests log in as `brew`,
        // so the default search path would start with the schema `brew`.
        database.execute(&format!("alter database {} set search_path = public", database.name())).await;
        let fixture = Self { url: format!("{}?schema=brew", database.url), database, topic };
        fixture.execute(sql).await;
        fixture
    }

    pub(crate) async fn execute(&self, sql: &str) {
        self.database.execute(&sql.replace("TOPIC", &self.topic)).await;
    }

    /// Connects with Brew's schema as the search path.
    pub(crate) async fn outbox(&self) -> Client {
        outbox::connection::connect_for_command(&self.url).await.unwrap()
    }

    /// Runs `outbox-publisher`, using a shell to split `arguments`. Returns the program's output: as `Ok` if it
    /// succeeds, and as `Err` otherwise.
    pub(crate) async fn run(&self, arguments: &str) -> Result<String, String> {
        let script = self.script(arguments);
        let settings = [("DATABASE_URL", self.url.as_str()), ("KAFKA_BROKERS", &testkit::kafka().brokers)];
        let run = run_to_end("sh", &["-c", &script, PROGRAM], &settings).await;
        let output = String::from_utf8(run.stdout).unwrap();
        if run.status.success() { Ok(output) } else { Err(output + &String::from_utf8_lossy(&run.stderr)) }
    }

    /// Starts `outbox-publisher`, using a shell to split `arguments`.
    pub(crate) fn start(&self, arguments: &str) -> Service {
        let settings = [("DATABASE_URL", self.url.as_str()), ("KAFKA_BROKERS", &testkit::kafka().brokers)];
        Service::start("sh", &["-c", &self.script(arguments), PROGRAM], &settings)
    }

    fn script(&self, arguments: &str) -> String {
        format!("exec \"$0\" {}", arguments.replace("TOPIC", &self.topic))
    }

    /// Publishes the pending events, and returns all records of the topic.
    pub(crate) async fn drain(&self) -> Vec<Received> {
        self.run("--exit-when-drained").await.unwrap();
        testkit::read(&self.topic).await
    }

    /// Writes to [`DEBEZIUM_TABLE`] from six connections until `stop` is cancelled. Like Hibernate, each transaction
    /// inserts its event before it locks the business row. Panics if a write fails, which includes a lock timeout after
    /// two seconds.
    pub(crate) async fn write_until(&self, stop: &CancellationToken) {
        let write = async |number: usize| {
            let client = self.database.client().await;
            let transaction = format!(
                "do $$ declare event uuid := gen_random_uuid(); begin
                     set local lock_timeout = '2s';
                     insert into outbox values (event, '{}', 'a{aggregate}', 'changed', '{{}}');
                     perform pg_sleep_for(random() * interval '10 ms');
                     update orders set version = version + 1 where id = 'a{aggregate}';
                     insert into versions select event, version from orders where id = 'a{aggregate}';
                     perform pg_sleep_for(random() * interval '10 ms');
                 end $$",
                self.topic,
                aggregate = number % 3
            );
            let mut pace = tokio::time::interval(Duration::from_millis(20));
            while stop.run_until_cancelled(pace.tick()).await.is_some() {
                client.batch_execute(&transaction).await.unwrap();
            }
        };
        futures::future::join_all((0..6).map(write)).await;
    }

    /// Waits until [`Self::write_until`] has committed `count` more events.
    pub(crate) async fn until_written(&self, count: i64) {
        let client = self.database.client().await;
        let written =
            async || client.query_one("select count(*) from versions", &[]).await.unwrap().get::<_, i64>(0);
        let wanted = written().await + count;
        testkit::until("more events to be written", async || (written().await >= wanted).then_some(())).await;
    }

    /// Returns each aggregate's versions in the order in which their events first occur in `records`.
    pub(crate) async fn first_occurrences(&self, records: &[Received]) -> BTreeMap<String, Vec<i32>> {
        let rows = self
            .database
            .client()
            .await
            .query("select event::text, version from versions", &[])
            .await
            .unwrap();
        let mut unseen: BTreeMap<&str, i32> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
        let mut found: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for record in records {
            let version = unseen.remove(record.header("id").unwrap());
            found.entry(record.aggregate().unwrap().to_owned()).or_default().extend(version);
        }
        found
    }

    /// Asserts that `records` contain every event that [`Self::write_until`] wrote. Apart from duplicates, each
    /// aggregate's events must be in commit order.
    pub(crate) async fn assert_complete_and_ordered(&self, records: &[Received]) {
        let rows = self.database.client().await.query("select id, version from orders", &[]).await.unwrap();
        let expected = rows.iter().map(|row| (row.get(0), (1..=row.get(1)).collect())).collect();
        assert_eq!(self.first_occurrences(records).await, expected);
    }
}
