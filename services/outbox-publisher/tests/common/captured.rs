//! The fixture for tests of connector mode: an application's database with a connector's slot, publication and file.

use std::{ops::Deref, path::Path};

use messaging::{KafkaOptions, Received};
use tempfile::NamedTempFile;
use testkit::{Service, TestDatabase, run_to_end, until};

use crate::{
    bridged::{Bridged, DEBEZIUM_TABLE},
    common::PROGRAM,
};

pub(crate) struct Captured {
    pub(crate) application: Bridged,
    pub(crate) kafka: KafkaOptions,
    pub(crate) file: NamedTempFile,
}

impl Deref for Captured {
    type Target = Bridged;

    fn deref(&self) -> &Bridged {
        &self.application
    }
}

impl Captured {
    /// Creates [`DEBEZIUM_TABLE`] and Debezium's default publication, and runs `sql` before it creates the slot.
    pub(crate) async fn new(sql: &str) -> Self {
        Self::on(testkit::database(Vec::new()).await, testkit::kafka(), sql).await
    }

    pub(crate) async fn on(database: TestDatabase, kafka: KafkaOptions, sql: &str) -> Self {
        let application = Bridged::on(database, &kafka, DEBEZIUM_TABLE).await;
        application.execute(&format!("create publication dbz_publication for all tables; {sql}")).await;
        application
            .execute("select pg_create_logical_replication_slot(current_database(), 'pgoutput')")
            .await;
        let fixture = Self { application, kafka, file: NamedTempFile::new().unwrap() };
        fixture.configure("");
        fixture
    }

    /// Writes the connector's file. In `options`, `@` abbreviates the router's prefix.
    pub(crate) fn configure(&self, options: &str) {
        let properties = format!(
            "plugin.name=pgoutput
             slot.name={}
             database.password=hunter2
             table.include.list=public.outbox
             key.converter=org.apache.kafka.connect.storage.StringConverter
             value.converter=org.apache.kafka.connect.storage.StringConverter
             transforms=outbox
             @type=io.debezium.transforms.outbox.EventRouter
             @route.topic.replacement=${{routedByValue}}
             {options}",
            self.database.name()
        );
        std::fs::write(
            &self.file,
            properties.replace('@', "transforms.outbox.").replace("TOPIC", &self.topic),
        )
        .unwrap();
    }

    pub(crate) fn publisher(&self, settings: &[(&str, &str)]) -> Service {
        let servers = [("DATABASE_URL", self.url.as_str()), ("KAFKA_BROKERS", &self.kafka.brokers)];
        Service::start(
            PROGRAM,
            &["--debezium", self.file.path().to_str().unwrap()],
            &[&servers, settings].concat(),
        )
    }

    /// Runs `outbox-publisher` with the connector's file, on the shared broker.
    pub(crate) async fn command(&self, arguments: &str) -> Result<String, String> {
        self.run(&format!("{arguments} --debezium {}", self.file.path().display())).await
    }

    /// Returns all output of `brewctl outbox ARGUMENTS`.
    pub(crate) async fn brewctl(&self, arguments: &str) -> String {
        let program = Path::new(PROGRAM).with_file_name("brew");
        let arguments: Vec<_> =
            ["outbox"].into_iter().chain(arguments.split(' ')).chain(["--url", &self.url]).collect();
        let run =
            run_to_end(program.to_str().unwrap(), &arguments, &[("KAFKA_BROKERS", &self.kafka.brokers)])
                .await;
        String::from_utf8([run.stdout, run.stderr].concat()).unwrap()
    }

    /// Inserts one event for each key, with the key's position as its payload. `first` is the first position.
    pub(crate) async fn insert(&self, first: usize, keys: &[&str]) {
        let client = self.database.client().await;
        for (number, key) in (first..).zip(keys) {
            let insert =
                format!("insert into outbox values (default, '{}', '{key}', 'made', '{number}')", self.topic);
            client.batch_execute(&insert).await.unwrap();
        }
    }

    /// Publishes the events so far, and returns the keys and values of the topic, such as `a=1 a=3 b=2`.
    pub(crate) async fn published(&self) -> String {
        self.command("--exit-when-drained").await.unwrap();
        let mut records = self.records().await;
        records.sort_by_key(|record| record.key.clone());
        let pair = |record: &Received| {
            format!("{}={:.9}", record.key.escape_ascii(), record.payload.escape_ascii().to_string())
        };
        records.iter().map(pair).collect::<Vec<_>>().join(" ")
    }

    pub(crate) async fn records(&self) -> Vec<Received> {
        messaging::reader::read_all(&self.kafka, &self.topic, std::time::Duration::from_secs(30))
            .await
            .unwrap()
    }

    pub(crate) async fn spilled(&self) -> i64 {
        self.database.number("select count(*) from brew.outbox").await
    }

    pub(crate) async fn until_true(&self, condition: &str) {
        let client = self.database.client().await;
        let query = format!("select where {condition}");
        until(condition, async || client.query_one(&query, &[]).await.ok()).await;
    }

    /// Runs a publisher until its stream stops because of `cause`.
    pub(crate) async fn until_stopped(&self, cause: &str) {
        self.until_stopped_at(&self.url, cause).await;
    }

    pub(crate) async fn until_stopped_at(&self, database_url: &str, cause: &str) {
        let admin = testkit::free_address();
        let _publisher = self.publisher(&[("BREW__ADMIN__ADDRESS", &admin), ("DATABASE_URL", database_url)]);
        until(cause, async || testkit::http_get(&admin, "/readyz").await.filter(|page| page.contains(cause)))
            .await;
    }

    pub(crate) async fn until_released(&self) {
        self.until_true("not (select active from pg_replication_slots where slot_name = current_database())")
            .await;
    }

    /// Waits until the slot has passed every event so far.
    pub(crate) async fn until_confirmed(&self) {
        let end = self.database.number("select (pg_current_wal_insert_lsn() - '0/0')::bigint").await;
        let slots = "pg_replication_slots where database = current_database() and plugin = 'pgoutput'";
        self.until_true(&format!("(select confirmed_flush_lsn - '0/0' from {slots}) > {end}")).await;
    }

    /// Waits for the publishers, and asserts that the events of `write_until` have arrived in order, without a gap.
    pub(crate) async fn assert_delivered(&self) {
        self.until_confirmed().await;
        self.until_true(
            "not exists (select from brew.outbox where published_at is null and discarded_at is null)",
        )
        .await;
        self.assert_complete_and_ordered(&self.records().await).await;
        let distinct = self.database.number("select count(distinct event_id) from brew.outbox").await;
        assert_eq!(self.spilled().await, distinct, "an event was spilled twice");
        let gaps = "select jsonb_array_length(gaps)::bigint from brew.outbox_stream";
        assert_eq!(self.database.number(gaps).await, 0);
    }
}
