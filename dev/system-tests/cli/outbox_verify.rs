//! Tests of `brewctl outbox verify`, which compares an outbox's published rows with the records in Kafka. The tests use
//! their own outboxes instead of the shop's.

use std::time::Duration;

use messaging::{
    Headers, Record,
    admin::{self, TopicSpec},
    producer::Producer,
};
use serde_json::{Value, json};
use testkit::TestDatabase;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::harness::BREW;

const TIMEOUT: Duration = Duration::from_secs(30);

struct Outbox {
    database: TestDatabase,
    topic: String,
}

impl Outbox {
    async fn new() -> Self {
        let topic = testkit::topic(&testkit::kafka(), None).await;
        Self { database: testkit::database(outbox::migrations("loans")).await, topic }
    }

    async fn append(&self, count: u32) {
        let append = format!(
            "select outbox_append('book-' || n % 5, '{}', jsonb_build_object('n', n))
               from generate_series(1, {count}) n",
            self.topic
        );
        self.database.execute(&append).await;
    }

    async fn drain(&self) {
        testkit::drain(&self.database.url, &testkit::kafka()).await;
    }

    /// Simulates lost events: appends `count` rows and marks them as published without sending them to Kafka.
    async fn lose(&self, count: u32) {
        self.append(count).await;
        self.database.execute("update outbox set published_at = now() where published_at is null").await;
    }

    async fn brew(&self, arguments: &str) -> (Option<i32>, String) {
        let env =
            [("DATABASE_URL", self.database.url.as_str()), ("KAFKA_BROKERS", &testkit::kafka().brokers)];
        let run = testkit::run_to_end(BREW, &arguments.split(' ').collect::<Vec<_>>(), &env).await;
        (run.status.code(), String::from_utf8([run.stdout, run.stderr].concat()).unwrap())
    }

    /// Runs `outbox verify`. Returns its exit code and the numbers of verified, missing, unchecked and reordered
    /// events.
    async fn verify(&self, options: &str) -> (Option<i32>, Value) {
        let (code, output) = self.brew(&format!("outbox verify --json{options}")).await;
        let report: Value = serde_json::from_str(&output).expect(&output);
        (code, json!([report["verified"], report["missing"], report["not_checked"], report["inversions"]]))
    }
}

#[tokio::test]
async fn verify_prints_a_republish_command_for_exactly_the_lost_and_altered_events() {
    let outbox = Outbox::new().await;
    let binary = format!(
        "update outbox_control set binary_payloads = true;
         select outbox_append_bytes('a', '{0}', bytes) from (values ('\\x00ff'::bytea), (''), (null)) v (bytes);
         select outbox_append('a', '{0}', '\"not base64\"', null, '{{\"outbox-binary-content-type\": \"x\"}}')",
        outbox.topic
    );
    outbox.database.execute(&binary).await;
    outbox.append(96).await;
    outbox.drain().await;
    assert_eq!(outbox.verify("").await, (Some(0), json!([100, 0, 0, 0])));

    outbox.lose(3).await;
    outbox.append(10).await;
    outbox.drain().await;
    outbox.database.execute("update outbox set payload = '0' where id = 100").await;
    assert_eq!(outbox.verify("").await, (Some(1), json!([109, 4, 0, 0])));
    assert_eq!(outbox.verify(" --until 1h").await, (Some(0), json!([0, 0, 0, 0])));
    assert_eq!(outbox.verify(" --topic other").await, (Some(0), json!([0, 0, 0, 0])));
    assert!(outbox.brew("outbox verify --topic other").await.1.contains("nothing was checked"));

    let (_, report) = outbox.brew("outbox verify --since 1h").await;
    let command = report.lines().find_map(|line| line.trim().strip_prefix("brewctl ")).expect(&report);
    let (code, output) = outbox.brew(command).await;
    assert!(code == Some(0) && output.starts_with("republishing 4 row(s)\ndatabase: "), "{output}");
    outbox.drain().await;
    assert_eq!(outbox.verify("").await, (Some(0), json!([113, 0, 0, 3])), "the lost events arrive late");
}

#[tokio::test]
async fn verify_and_find_follow_keys_across_cuts() {
    let (outbox, kafka) = (Outbox::new().await, testkit::kafka());
    let append =
        format!("select outbox_append('key-' || n, '{}', '1') from generate_series(1, 40) n", outbox.topic);
    outbox.database.execute(&append).await;
    outbox.drain().await;
    for count in [9, 12] {
        let (code, output) =
            outbox.brew(&format!("outbox repartition --topic {} --partitions {count}", outbox.topic)).await;
        assert_eq!(code, Some(0), "{output}");
        outbox.database.execute(&append).await;
        outbox.drain().await;
    }

    // A frozen publisher wakes, and sends the second round by the first layout.
    let records = testkit::read(&outbox.topic).await;
    let second_round = records.iter().filter(|record| (41..=80).contains(&record.outbox_id().unwrap()));
    let late = second_round.map(|record| {
        let copy = |headers: Headers, name| headers.with(name, record.header(name).unwrap());
        let headers =
            [events::header::EVENT_ID, events::header::OUTBOX_ID].into_iter().fold(Headers::default(), copy);
        let partition = Some(kafka.partitioner().partition_of(&record.key, kafka.partitions));
        Record { partition, ..Record::new(&outbox.topic, &record.key, &record.payload, headers) }
    });
    let mut producer = Producer::connect(&kafka, "frozen", TIMEOUT).await.unwrap();
    producer.send(late.collect(), Instant::now() + TIMEOUT).await;
    assert_eq!(testkit::read(&outbox.topic).await.len(), 160);
    assert_eq!(outbox.verify("").await, (Some(0), json!([120, 0, 0, 0])));

    let partitions =
        |key: &String| [6, 9, 12].map(|count| kafka.partitioner().partition_of(key.as_bytes(), count));
    let returns =
        |key: &String| matches!(partitions(key), [first, second, third] if first != second && first == third);
    let key = (1..=40).map(|number| format!("key-{number}")).find(returns).unwrap();
    let (_, found) = outbox.brew(&format!("outbox find {key} --json")).await;
    assert_eq!(found.matches(&format!("\"{}/", outbox.topic)).count(), 4, "{found}");
}

#[tokio::test]
async fn verify_reports_a_key_that_changed_its_partition_without_a_cut() {
    let (outbox, kafka) = (Outbox::new().await, testkit::kafka());
    outbox.append(5).await;
    outbox.drain().await;
    admin::add_partitions(&kafka, &outbox.topic, 9).await.unwrap();
    outbox.database.execute("update outbox_topics set partitions = 9").await;
    outbox.append(5).await;
    outbox.drain().await;

    let partition = |key: &String, count| kafka.partitioner().partition_of(key.as_bytes(), count);
    let keys = (0..5).map(|number| format!("book-{number}"));
    let moved = keys.filter(|key| partition(key, 6) != partition(key, 9)).count();
    assert_eq!(outbox.verify("").await.1, json!([10, 0, 0, moved]));
    assert!(outbox.brew("outbox verify").await.1.contains("changed its partition without"));
}

#[tokio::test]
async fn verify_passes_on_a_healthy_outbox_while_events_are_being_appended_and_published() {
    let (outbox, stop) = (Outbox::new().await, CancellationToken::new());
    let (options, mode) = (testkit::relay_options(), relay::Mode::Forever);
    let relay = testkit::start_relay(&outbox.database.url, &testkit::kafka(), options, mode, &stop);
    let load = async {
        loop {
            outbox.append(50).await;
        }
    };
    let checks = testkit::until("a thousand verified events", async || {
        let (code, counts) = outbox.verify(" --since 1h").await;
        assert_eq!((code, &counts), (Some(0), &json!([counts[0], 0, 0, 0])));
        (counts[0].as_u64() > Some(1000)).then_some(())
    });
    tokio::select! {
        () = checks => stop.cancel(),
        () = load => {}
    }
    relay.await.unwrap();
}

/// The report counts those rows as not checked.
#[tokio::test]
async fn verify_skips_rows_that_were_published_before_brew_took_over_the_table() {
    let topic = testkit::topic(&testkit::kafka(), None).await;
    let outbox = Outbox { database: testkit::database(Vec::new()).await, topic };
    let old = format!(
        "create table outbox (id bigserial primary key, aggregate_id text, topic text, payload jsonb,
                              created_at timestamptz default now(), published_at timestamptz);
         insert into outbox values (default, 'a', '{0}', '1', now(), now()), (default, 'a', '{0}', '2', now(), null)",
        outbox.topic
    );
    outbox.database.execute(&old).await;
    let layouts = outbox::kafka::Inherited::default();
    outbox::install::adopt::adopt(&outbox.database.client().await, "loans", &layouts).await.unwrap();
    assert_eq!(outbox.verify("").await, (Some(2), json!([0, 0, 1, 0])));
    outbox.drain().await;
    outbox.lose(1).await;
    assert_eq!(outbox.verify("").await, (Some(1), json!([1, 1, 1, 0])));
}

#[tokio::test]
async fn verify_reports_the_rows_of_a_deleted_topic_as_missing() {
    let outbox = Outbox::new().await;
    outbox.append(10).await;
    outbox.drain().await;
    admin::delete(&testkit::kafka(), &[&outbox.topic], TIMEOUT).await.unwrap();
    let exists =
        async || admin::topics(&testkit::kafka(), TIMEOUT).await.unwrap().contains_key(&outbox.topic);
    testkit::until("the deletion", async || (!exists().await).then_some(())).await;
    assert_eq!(outbox.verify("").await, (Some(1), json!([0, 10, 0, 0])));
}

#[tokio::test]
async fn verify_does_not_report_expired_kafka_records_as_lost_events() {
    let mut outbox = Outbox::new().await;
    outbox.topic += ".short";
    let spec = TopicSpec {
        name: outbox.topic.clone(),
        partitions: 1,
        replication: 1,
        min_in_sync: 1,
        retention_ms: 3_600_000,
        extra_bytes: 0,
        compacted: false,
    };
    admin::create(&testkit::kafka(), &[spec], TIMEOUT).await.unwrap();
    outbox.append(10).await;
    outbox.drain().await;
    admin::delete_records(&testkit::kafka(), &outbox.topic, 0, 4).await.unwrap();
    assert_eq!(outbox.verify("").await, (Some(1), json!([6, 4, 0, 0])), "the rows are too young to expire");
    outbox
        .database
        .execute("update outbox set published_at = now() - interval '2 hours' where id <= 4")
        .await;
    assert_eq!(outbox.verify("").await, (Some(0), json!([6, 0, 4, 0])));

    outbox.lose(1).await;
    assert_eq!(outbox.verify("").await, (Some(1), json!([6, 1, 4, 0])));
}
