//! Tests that the console shows only health that it has observed.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use testkit::{Proxy, Service, TestDatabase, run_to_end, until};

use crate::{
    console::Console,
    shop::{BREW, PUBLISHER, program},
};

async fn run(program: &str, url: &str, arguments: &[&str]) {
    let run = run_to_end(
        program,
        arguments,
        &[("DATABASE_URL", url), ("KAFKA_BROKERS", &testkit::kafka().brokers)],
    )
    .await;
    assert!(run.status.success(), "{run:?}");
}

fn start_publisher(url: &str, settings: &[(&str, &str)]) -> Service {
    let brokers = testkit::kafka().brokers;
    let common = [
        ("BREW__SOURCES__LOANS__URL", url),
        ("BREW__KAFKA__BROKERS", &brokers),
        ("BREW__ADMIN__ADDRESS", "127.0.0.1:0"),
    ];
    Service::start(&program(PUBLISHER), &[], &[&common, settings].concat())
}

async fn until_page_has(console: &Console, path: &str, text: &str) -> String {
    until(text, async || Some(console.page(path).await).filter(|page| page.contains(text))).await
}

async fn append(database: &TestDatabase, topic: &str, rows: usize) {
    database
        .execute(&format!("select outbox_append('a', '{topic}', '{{}}') from generate_series(1, {rows})"))
        .await;
}

#[tokio::test]
async fn console_shows_the_publisher_and_its_rate_in_every_publish_mode() {
    let kafka = testkit::kafka();
    for setting in [("MODE", "polling"), ("DELIVERY", "exactly-once"), ("MODE", "cdc")] {
        let (database, topic) = (testkit::database(Vec::new()).await, testkit::topic(&kafka, None).await);
        let name = format!("loans-{}", uuid::Uuid::new_v4().simple());
        run(&program(PUBLISHER), &database.url, &["migrate", "--name", &name]).await;
        match setting.1 {
            "cdc" => run(&program(PUBLISHER), &database.url, &["setup-cdc"]).await,
            "exactly-once" => run(BREW, &database.url, &["topics", "--outbox", &name]).await,
            _ => {}
        }
        let console = Console::start(&database.url, &kafka.brokers, &[]).await;
        let outbox = async || console.json("/api/v1/outboxes").await[0].take();
        assert_eq!(outbox().await["state"], "no publisher");

        let running =
            start_publisher(&database.url, &[(&format!("BREW__SOURCES__LOANS__{}", setting.0), setting.1)]);
        let is_streaming =
            async || database.number("select count(*) from outbox_shard where streamed").await > 0;
        until("the mode", async || (is_streaming().await == (setting.1 == "cdc")).then_some(())).await;
        // In CDC mode, wait until the replica that polled at start-up has left the list.
        until("one idle replica", async || {
            let replicas = outbox().await["status"]["replicas"].take();
            (replicas[0]["rows_per_second"] == 0.0 && replicas[1].is_null()).then_some(())
        })
        .await;
        until(setting.1, async || {
            append(&database, &topic, 10).await;
            outbox().await["status"]["replicas"][0]["rows_per_second"].as_f64().filter(|rate| *rate > 1.0)
        })
        .await;
        drop(running);
        until("no publisher", async || (outbox().await["state"] == "no publisher").then_some(())).await;
    }
}

#[tokio::test]
async fn console_records_a_backlog_while_no_page_is_open() {
    let (database, kafka) = (testkit::database(outbox::migrations("loans")).await, testkit::kafka());
    let topic = testkit::topic(&kafka, None).await;
    let console = Console::start(&database.url, &kafka.brokers, &[]).await;
    append(&database, &topic, 5000).await;
    // Each sample ends with a query for the publishers' Kafka problem. The second one comes from a sample of the whole
    // backlog.
    for _ in 0..2 {
        let now = database.number("select (extract(epoch from now()) * 1000)::bigint").await;
        let sampled = format!(
            "select count(*) from pg_stat_activity
              where datname = current_database() and query like '%kafka_problem%' and pid <> pg_backend_pid()
                and query_start > to_timestamp({now} / 1000.0 + 0.001)"
        );
        until("a sample", async || (database.number(&sampled).await > 0).then_some(())).await;
    }
    database.execute("update outbox set published_at = now()").await;
    let page = until_page_has(&console, "/", "Backlog</a></dt><dd>0<").await;
    assert!(page.contains("Backlog: peak 5,000"), "{page}");

    // No publisher has sent these rows.
    let verify = console.post("/health/verify").header("content-type", "application/x-www-form-urlencoded");
    verify.body(format!("source={}", database.name())).send().await.unwrap().error_for_status().unwrap();
    until_page_has(&console, "/health", "<dt>Missing</dt><dd>5,000<").await;
}

#[tokio::test]
async fn console_lists_the_unhealthy_tenant_first_and_shares_its_connections() {
    let (database, kafka) = (testkit::database(Vec::new()).await, testkit::kafka());
    let url = database::ConnectionString::with_schema(&database.url, "t*").unwrap();
    database.execute(&(10..22).map(|n| format!("create schema t{n};")).collect::<String>()).await;
    run(&program(PUBLISHER), &url, &["migrate"]).await;
    database.execute("update t21.outbox_control set paused_at = now(), paused_by = 'operator'").await;
    let _publisher = start_publisher(&url, &[]);
    let console = Console::start(&url, &kafka.brokers, &[]).await;

    until_page_has(&console, "/health", "11 of 12 healthy").await;
    let page = console.page("/").await;
    let first_card = page.split("<h3>").nth(1).unwrap();
    assert!(first_card.starts_with(&format!("{}/t21</h3>", database.name())), "{page}");
    let sessions = "
        select count(*) from pg_stat_activity where datname = current_database() and application_name = 'brew'";
    assert!(database.number(sessions).await < 6);
    let findings = until_page_has(&console, "/health", "Checked at").await;
    assert!(findings.contains("the outbox was paused by"), "{findings}");
}

#[tokio::test]
async fn every_page_reports_a_consumer_that_has_lag_and_is_not_running() {
    let (database, kafka) = (
        testkit::database([outbox::migrations("loans"), inbox::migrations()].concat()).await,
        testkit::kafka(),
    );
    let (topic, name) = (testkit::topic(&kafka, None).await, database.name());
    let group = messaging::group::Group::new(&kafka, name).unwrap();
    append(&database, &topic, 1).await;
    testkit::drain(&database.url, &kafka).await;
    database.execute(&format!("select inbox_accept('{name}', 'the first event')")).await;
    testkit::commit(&group, group.ends(std::slice::from_ref(&topic)).await.unwrap(), "").await;
    let console = Console::start(&database.url, &kafka.brokers, &[]).await;
    assert!(!until_page_has(&console, "/", "Lag: peak 0").await.contains("not consuming"));

    append(&database, &topic, 5).await;
    testkit::drain(&database.url, &kafka).await;
    until_page_has(&console, "/audit", &format!("{name}: not consuming")).await;
}

#[tokio::test]
async fn console_reports_locked_tables_without_queueing_for_their_locks() {
    let database = testkit::database([outbox::migrations("loans"), inbox::migrations()].concat()).await;
    let migration = database.client().await;
    migration.batch_execute("begin; lock table outbox, processed_outbox_ids").await.unwrap();
    let console = Console::start(&database.url, &testkit::kafka().brokers, &[]).await;
    assert_eq!(console.page("/").await.matches("canceling statement due to lock timeout").count(), 2);
}

#[tokio::test]
async fn console_checks_the_schema_of_an_inbox_only_when_it_searches_for_consumers() {
    static SCHEMA_CHECKS: AtomicUsize = AtomicUsize::new(0);
    static SAMPLES: AtomicUsize = AtomicUsize::new(0);
    let database = testkit::database(inbox::migrations()).await;
    database.execute(&format!("select inbox_accept('{}', 'first')", database.name())).await;
    let proxy = Proxy::start().await;
    proxy.refuse(|request| {
        let request = String::from_utf8_lossy(request);
        SCHEMA_CHECKS.fetch_add(request.matches("as is_installed").count(), Relaxed);
        SAMPLES.fetch_add(request.matches("select consumer from inbox_consumers union").count(), Relaxed);
        false
    });

    let _console = Console::start(&proxy.url_for(&database.url), &testkit::kafka().brokers, &[]).await;
    until("three samples", async || (SAMPLES.load(Relaxed) >= 3).then_some(())).await;
    // At worst, each sample begins with a search, and the next search has begun.
    assert!((1..=SAMPLES.load(Relaxed) + 1).contains(&SCHEMA_CHECKS.load(Relaxed)), "{SCHEMA_CHECKS:?}");
}
