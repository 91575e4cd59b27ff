//! Runs `brewctl outbox selftest` on the example writers of `docs/outbox/writers.md`, and on deliberately incorrect
//! writers. Run these tests with `make test-writers`. They need psql, a Python with psycopg (`PYTHON`), and the
//! compiled Go writer (`GO_WRITER`).
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

use std::path::PathBuf;

use testkit::TestDatabase;
use tokio::process::Command;

async fn outbox() -> TestDatabase {
    testkit::database(outbox::migrations("ratings")).await
}

/// Installs an outbox in the schema `brew`, where the examples expect it. Also returns Brew's URL of the database.
async fn example_outbox() -> (TestDatabase, String) {
    let database = testkit::database(Vec::new()).await;
    // The role is named brew, so its default search path would hide a missing `brew.`.
    database.execute(&format!("alter database {} set search_path = public", database.name())).await;

    let url = format!("{}?schema=brew", database.url);
    let client = outbox::connection::connect_for_command(&url).await.unwrap();
    outbox::install::install(&client, &outbox::migrations("ratings"), Some("brew")).await.unwrap();
    (database, url)
}

/// Runs `brewctl outbox selftest` on the command line `writer`, and returns its exit code and output.
async fn selftest(url: &str, writer: &[&str]) -> (Option<i32>, String) {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut command = Command::new(env!("CARGO_BIN_EXE_brew"));
    command.args(["outbox", "selftest", "--json", "--url", url]).current_dir(root);
    if let Some(plain_url) = url.strip_suffix("?schema=brew") {
        command.args(["--writer-url", plain_url]);
    }
    if !writer.is_empty() {
        command.arg("--").args(writer);
    }
    let output = command.output().await.unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap() + &stderr)
}

async fn assert_passes(writer: &[&str]) {
    let (database, url) = example_outbox().await;
    let (code, output) = selftest(&url, writer).await;
    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains("a second writer of the aggregate waits for the first"), "{output}");
    let left = "select (select count(*) from brew.outbox)
                     + (select count(*) from pg_trigger where tgname ~ 'selftest')";
    assert_eq!(database.number(left).await, 0, "the selftest must remove its rows and triggers");
}

#[tokio::test]
async fn the_psql_writer_passes_the_selftest() {
    assert_passes(&["sh", "docs/outbox/writers/append.sh"]).await;
}

#[tokio::test]
async fn the_python_writer_passes_the_selftest() {
    let python = std::env::var("PYTHON").unwrap_or_else(|_| "python3".to_owned());
    assert_passes(&[&python, "docs/outbox/writers/append.py"]).await;
}

#[tokio::test]
async fn the_go_writer_passes_the_selftest() {
    let writer = std::env::var("GO_WRITER").expect("GO_WRITER: run this test with `make test-writers`");
    assert_passes(&[&writer]).await;
}

#[tokio::test]
async fn selftest_fails_for_an_incorrect_writer_and_explains_its_mistake() {
    let database = outbox().await;
    let insert = |values: &str| {
        format!("insert into outbox (aggregate_id, topic, payload, headers) values (:'a', 't', {values})")
    };
    let typed = r#"'{"type": "x"}', '{}'"#;
    let cases = [
        (insert(typed), "gets its id before the first commits"),
        (format!("begin; {}", insert(typed)), "the writer must commit"),
        (format!("{}; {}", insert(typed), insert(typed)), "expected 1 row, found 2"),
        (insert("'{}', '{}'"), "no type"),
        (insert("'3', '{}'"), "make it an object"),
        (insert(r#"'{"type": "x"}', '{"traceparent": "mine"}'"#), "is not in W3C format"),
        ("select 1/0".to_owned(), "division by zero"),
    ];
    for (sql, expected) in cases {
        let script =
            "printf '%s' \"$0\" | psql \"$DATABASE_URL\" -X -q -o /dev/null -v ON_ERROR_STOP=1 -v a=\"$1\"";
        let (code, output) = selftest(&database.url, &["sh", "-c", script, &sql]).await;
        assert_eq!(code, Some(1), "{sql}: {output}");
        assert!(output.contains(expected), "{sql}: {output}");
    }
}

#[tokio::test]
async fn selftest_command_reports_a_missing_or_altered_outbox_schema() {
    let empty = testkit::database(Vec::new()).await;
    let (code, output) = selftest(&empty.url, &[]).await;
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("outbox-publisher migrate"), "{output}");

    let cases = [
        ("alter sequence outbox_id_seq cache 50", "caches 50 ids"),
        ("alter table outbox alter column source set default 'unnamed'", "outbox_set_source"),
        ("drop trigger outbox_check_size on outbox", "was accepted: a constraint is missing"),
        (
            "create or replace function outbox_append(aggregate_id text, topic text, payload jsonb,
                 event_type text default null, headers jsonb default '{}') returns bigint language sql as
                 $$ insert into outbox (aggregate_id, topic, payload) values ($1, $2, $3) returning id $$",
            "a later writer does not wait",
        ),
    ];
    for (change, expected) in cases {
        let database = outbox().await;
        database.client().await.batch_execute(change).await.unwrap();
        let (code, output) = selftest(&database.url, &["true"]).await;
        assert_eq!(code, Some(1), "{change}: {output}");
        assert!(output.contains(expected) && output.contains("the writer was not run"), "{change}: {output}");
    }
}

#[tokio::test]
async fn python_consumer_reads_a_protobuf_payload_unchanged_and_a_tombstone_as_null() {
    let (database, url) = example_outbox().await;
    let kafka = testkit::kafka();
    let brew = PathBuf::from(env!("CARGO_BIN_EXE_brew"));
    let settings = [("DATABASE_URL", url.as_str()), ("KAFKA_BROKERS", &kafka.brokers)];
    let enable = ["outbox", "enable-binary", "--url", &url, "--why", "upgraded"];
    assert!(testkit::run_to_end(brew.to_str().unwrap(), &enable, &[]).await.status.success());
    let topic = testkit::topic(&kafka, None).await;
    let _publisher =
        testkit::Service::start(brew.with_file_name("outbox-publisher").to_str().unwrap(), &[], &settings);
    let python = std::env::var("PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let settings = [("DATABASE_URL", database.url.as_str()), ("KAFKA_BROKERS", &kafka.brokers)];
    let read =
        testkit::run_to_end(&python, &["../../docs/outbox/writers/protobuf.py", &topic], &settings).await;
    assert!(read.status.success(), "{read:?}");
}
