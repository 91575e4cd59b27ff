//! Runs `brewctl inbox selftest` on the example consumers of `docs/outbox/consumers.md`, and on deliberately wrong
//! ones. Also reads Brew's records with the CloudEvents SDK. Run these tests with `make test-consumers`, which builds
//! the examples and sets two environment variables: `CONSUMERS` is the examples' folder, and `PYTHON` is the Python
//! interpreter.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

mod cloudevents;

use messaging::{Headers, KafkaOptions, Record};
use serde_json::Value;
use testkit::TestDatabase;
use tokio::process::Command;

const PYTHON_EXAMPLE: &str = include_str!("../../../docs/outbox/consumers/consume.py");

fn variable(name: &str) -> String {
    std::env::var(name).expect("run this test with `make test-consumers`")
}

/// Installs an inbox in the schema `brew`, where the examples expect it.
async fn example_inbox() -> TestDatabase {
    let database = testkit::database(Vec::new()).await;
    // The role is named brew, so its default search path would hide a missing `brew.`.
    database.execute(&format!("alter database {} set search_path = public", database.name())).await;

    let url = format!("{}?schema=brew", database.url);
    let client = outbox::connection::connect_for_command(&url).await.unwrap();
    outbox::install::install(&client, &inbox::migrations(), Some("brew")).await.unwrap();
    database
}

/// One record violates a constraint. The other two have nulls, and a header name that is not UTF-8.
async fn topic_with_bad_records(compression: &str) -> String {
    let mut kafka = KafkaOptions { partitions: 1, ..testkit::kafka() };
    kafka.client.insert("compression_type".to_owned(), compression.into());
    let topic = testkit::topic(&kafka, None).await;
    let record = |headers| Record::new(&topic, b"\xff", br#"{"id": "forbidden"}"#, headers);
    let odd_names =
        Headers::default().with_nullable("event-id", None).with("__proto__", "").with("constructor", "");
    let records = vec![
        record(Headers::default().with("event-id", "1")),
        Record { has_null_key: true, has_null_value: true, ..record(odd_names) },
        record(Headers::default().with_nullable(b"\xff", Some(b"\xff"))),
    ];
    testkit::send(&kafka, records).await;
    topic
}

/// Runs the self-test on the consumer `command`, in the subfolder `folder` of `CONSUMERS`. Returns each check's name
/// and result.
async fn selftest(
    folder: &str,
    command: &[&str],
    compression: &str,
) -> Vec<(String, Result<String, String>)> {
    let database = example_inbox().await;
    database.execute("create table ratings_seen (id text check (id <> 'forbidden'))").await;
    let topic = topic_with_bad_records(compression).await;
    let output = Command::new(env!("CARGO_BIN_EXE_brew"))
        .args(["inbox", "selftest", "--json", "--url", &database.url, "--table", "ratings_seen", "--count"])
        .args([
            "select count(*) from ratings_seen where id = $1",
            "--topic",
            &topic,
            "--consumer",
            &topic,
            "--",
        ])
        .args(command)
        .current_dir(format!("{}/{folder}", variable("CONSUMERS")))
        .envs([
            ("KAFKA_BROKERS", &*testkit::kafka().brokers),
            ("BREW__KAFKA__CLIENT__COMPRESSION_TYPE", compression),
        ])
        .output()
        .await
        .unwrap();
    let checks: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(output.status.success(), checks.iter().all(|check| check["holds"] == true));
    if output.status.success() {
        assert_eq!(
            testkit::read(&format!("{topic}.{topic}.dlq")).await.len(),
            4,
            "each bad record is a dead letter"
        );
    }
    let result = |check: &Value| {
        let [name, found] = ["check", "found"].map(|field| check[field].as_str().unwrap().to_owned());
        (name, if check["holds"] == true { Ok(found) } else { Err(found) })
    };
    checks.iter().map(result).collect()
}

async fn assert_passes(folder: &str, command: &[&str], compression: &str) {
    let checks = selftest(folder, command, compression).await;
    assert!(checks.len() == 6 && checks.iter().all(|(_, result)| result.is_ok()), "{checks:?}");
    assert!(checks[1].1.as_ref().unwrap().contains("`brewctl dlq` can redrive"), "{checks:?}");
}

/// The parent comes later, in another partition.
async fn assert_child_waits_for_its_parent(folder: &str, command: &[&str], compression: &str) {
    let database = example_inbox().await;
    let tables = "
        create sequence attempts;
        create table ratings_seen (
            id text primary key, attempt bigint default nextval('attempts'),
            parent text generated always as (case id when 'child' then 'parent' end) stored references ratings_seen)";
    database.execute(tables).await;
    let mut kafka = KafkaOptions { partitions: 2, ..testkit::kafka() };
    kafka.client.insert("compression_type".to_owned(), compression.into());
    let topic = testkit::topic(&kafka, None).await;
    let send = async |id: &str, partition| {
        let headers = Headers::default().with("event-id", id);
        let payload = format!(r#"{{"id": "{id}"}}"#);
        let record = Record::new(&topic, b"a", payload.as_bytes(), headers);
        testkit::send(&kafka, vec![Record { partition: Some(partition), ..record }]).await;
    };

    send("child", 0).await;
    send("sibling", 0).await;
    let _consumer = Command::new(command[0])
        .args(&command[1..])
        .current_dir(format!("{}/{folder}", variable("CONSUMERS")))
        .envs([("DATABASE_URL", &database.url), ("KAFKA_BROKERS", &kafka.brokers)])
        .envs([("KAFKA_TOPIC", &topic), ("CONSUMER_NAME", &topic)])
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let reaches = async |sql, count| (database.number(sql).await >= count).then_some(());
    testkit::until("a retry", async || reaches("select last_value from attempts", 2).await).await;
    assert_eq!(database.number("select count(*) from ratings_seen").await, 0);

    send("parent", 1).await;
    testkit::until("all three events", async || reaches("select count(*) from ratings_seen", 3).await).await;
}

/// Replaces `old` with `new` in the Python example's source, and runs the self-test. The argument `failed` names the
/// check that must fail first. That check must report that the event was applied `times` times.
async fn assert_fails(old: &str, new: &str, failed: &str, times: u32) {
    assert_eq!(PYTHON_EXAMPLE.matches(old).count(), 1, "{old}");
    let checks = selftest(".", &[&variable("PYTHON"), "-c", &PYTHON_EXAMPLE.replace(old, new)], "lz4").await;
    let (name, result) = checks.iter().find(|(_, result)| result.is_err()).expect("a failed check");
    assert!(name == failed && result.as_ref().unwrap_err().contains(&format!("{times} times")), "{checks:?}");
}

#[tokio::test]
async fn the_python_consumer_passes_the_selftest() {
    assert_passes(".", &[&variable("PYTHON"), "consume.py"], "lz4").await;
}

#[tokio::test]
async fn the_typescript_consumer_passes_the_selftest_with_gzip() {
    assert_passes("node", &["node", "consume.ts"], "gzip").await;
}

#[tokio::test]
async fn the_java_consumer_passes_the_selftest() {
    assert_passes("java", &["java", "-cp", "lib/*", "Consume.java"], "lz4").await;
}

/// The consumer runs as a child of a wrapper shell, so this test also checks that the self-test kills the consumer, and
/// not only the shell.
#[tokio::test]
async fn the_go_consumer_passes_the_selftest() {
    assert_passes("go", &["sh", "-c", "./consume; exit"], "lz4").await;
}

#[tokio::test]
async fn each_consumer_retries_a_child_until_its_parent_arrives() {
    tokio::join!(
        async { assert_child_waits_for_its_parent(".", &[&variable("PYTHON"), "consume.py"], "lz4").await },
        assert_child_waits_for_its_parent("node", &["node", "consume.ts"], "gzip"),
        assert_child_waits_for_its_parent("java", &["java", "-cp", "lib/*", "Consume.java"], "lz4"),
        assert_child_waits_for_its_parent("go", &["sh", "-c", "exec ./consume"], "lz4"),
    );
}

#[tokio::test]
async fn selftest_fails_a_consumer_that_logs_a_database_error_and_continues() {
    let log = "except psycopg.OperationalError as error:\n        print(error)\n    # Any other";
    assert_fails("# Any other", log, "a database fault loses no event", 0).await;
}

#[tokio::test]
async fn selftest_fails_a_consumer_that_deduplicates_by_outbox_id() {
    assert_fails(r#".get("event-id")"#, r#".get("outbox-id")"#, "equal outbox ids are different events", 0)
        .await;
}

#[tokio::test]
async fn selftest_fails_a_consumer_that_commits_its_offset_before_applying_the_event() {
    let first = "consumer.commit(message=record, asynchronous=False)\n        with database.transaction():";
    assert_fails("with database.transaction():", first, "a crash before the effect", 0).await;
}

#[tokio::test]
async fn selftest_fails_a_consumer_that_commits_offsets_automatically() {
    assert_fails(r#"commit": False"#, r#"commit": True"#, "a crash before the effect", 0).await;
}

#[tokio::test]
async fn selftest_fails_a_consumer_that_commits_the_inbox_row_before_applying_the_event() {
    assert_fails("with database.transaction():", "if True:", "a crash before the effect", 0).await;
}

#[tokio::test]
async fn selftest_fails_a_consumer_that_inserts_the_inbox_row_after_committing_its_changes() {
    let after = r#"known = "select from brew.processed_outbox_ids where event_id = %s"
        if database.execute(known, (event_id,)).fetchone() is None:
            database.execute("insert into ratings_seen values (%s)", (rating_id,))
            database.execute("select brew.inbox_accept(%s, %s)", (NAME, event_id))
        if False:"#;
    assert_fails("with database.transaction():", after, "a crash before the inbox insert", 2).await;
}
