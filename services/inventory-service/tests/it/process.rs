//! The inventory-service binary: crash recovery, output and settings.

use std::os::unix::process::ExitStatusExt;

use events::header;
use inventory_service::migrations;
use testkit::{MARKER, Observer, run_to_end};

use crate::fixture::{CONSUMER, Inventory, order};

const PROGRAM: &str = env!("CARGO_BIN_EXE_inventory-service");

/// The process is killed after its database commit and before its offset commit. Every event is redelivered and takes
/// effect once.
#[tokio::test]
async fn each_event_takes_effect_once_despite_a_crash_before_the_offset_commit() {
    let inventory = Inventory::new().await;
    let orders: Vec<_> = (1..=30).map(|n| order(n, &[("latte", 1)])).collect();
    inventory.send(&orders).await;
    let before = inventory.available("latte").await;
    let brokers = testkit::kafka().brokers;
    let group = format!("{}-a", inventory.topic);
    let mut settings = vec![
        ("BREW__DATABASE__URL", inventory.database.url.as_str()),
        ("BREW__GRPC__ADDRESS", "127.0.0.1:0"),
        ("BREW__KAFKA__BROKERS", brokers.as_str()),
        ("BREW__CONSUMER__GROUP", group.as_str()),
        ("BREW__CONSUMER__TOPICS", inventory.topic.as_str()),
    ];
    settings.push(("BREW_FAULT_INJECTION", "after-commit-before-offset"));
    let crash = run_to_end(PROGRAM, &["--exit-when-idle", "--print-records"], &settings).await;
    assert_eq!(crash.status.signal(), Some(nix::sys::signal::Signal::SIGABRT as i32));
    assert!(String::from_utf8(crash.stdout).unwrap().starts_with("CRASH "));
    let applied = inventory.database.number("select count(*) from processed_outbox_ids").await;
    assert!(applied > 0, "the crash must come after a commit");

    settings.pop();
    let run = run_to_end(PROGRAM, &["--exit-when-idle", "--print-records"], &settings).await;
    let printed = String::from_utf8(run.stdout).unwrap();
    let counts = format!("processed=30 inserted={} skipped={applied}", 30 - applied);
    assert_eq!(printed.lines().last(), Some(counts.as_str()));
    assert_eq!(printed.lines().filter(|line| line.starts_with("DUP ")).count() as i64, applied);
    assert_eq!(inventory.available("latte").await, before - 30);
    assert_eq!(inventory.effects().await, (30, 30, 30));
}

#[tokio::test]
async fn failed_batch_is_logged_with_the_trace_of_an_event_that_it_processed() {
    let inventory = Inventory::new().await;
    inventory.fail_first_reservation("the shelf has collapsed").await;
    let trace_id = "7".repeat(32);
    // With the seeded bug below, the handler ignores this outbox id.
    let ignored = order(1, &[("latte", 1)]).with(header::OUTBOX_ID, "5");
    let failing =
        order(1, &[("latte", 1)]).with(header::TRACEPARENT, &format!("00-{trace_id}-b7ad6b7169203331-01"));
    inventory.send(&[ignored, failing]).await;

    let brokers = testkit::kafka().brokers;
    let settings = [
        ("BREW__DATABASE__URL", inventory.database.url.as_str()),
        ("BREW__GRPC__ADDRESS", "127.0.0.1:0"),
        ("BREW__KAFKA__BROKERS", &brokers),
        ("BREW__CONSUMER__GROUP", &inventory.topic),
        ("BREW__CONSUMER__TOPICS", &inventory.topic),
        ("BREW_SEEDED_BUG", "swallows-events"),
        ("RUST_LOG", "warn"),
    ];
    let run = run_to_end(PROGRAM, &["--exit-when-idle"], &settings).await;

    let log = String::from_utf8(run.stderr).unwrap();
    let failure = log.lines().find(|line| line.contains("SQLSTATE P0001")).expect(&log);
    let failure: serde_json::Value = serde_json::from_str(failure).unwrap();
    assert_eq!(failure["trace_id"], trace_id, "{failure}");
}

#[tokio::test]
async fn failing_events_are_reported_without_their_values() {
    let inventory = Inventory::new().await;
    let brokers = testkit::kafka().brokers;
    let settings = [
        ("BREW__DATABASE__URL", inventory.database.url.as_str()),
        ("BREW__GRPC__ADDRESS", "127.0.0.1:0"),
        ("BREW__KAFKA__BROKERS", &brokers),
        ("BREW__CONSUMER__GROUP", &inventory.topic),
        ("BREW__CONSUMER__TOPICS", &inventory.topic),
    ];
    let observer = Observer::new().await;
    let service = observer.start(PROGRAM, &[], &settings);
    observer.until_served("/readyz", "200 OK").await;

    inventory.fail_first_reservation(MARKER).await;
    let mut wrong_type = order(1, &[("latte", 1)]);
    let mut payload: serde_json::Value = serde_json::from_slice(&wrong_type.payload).unwrap();
    payload["total_minor"] = MARKER.into();
    wrong_type.payload = payload.to_string().into_bytes();
    let wrong_header = order(2, &[("latte", 1)]).with(header::EVENT_ID, MARKER);
    inventory.send(&[wrong_type, wrong_header, order(3, &[("latte", 1)]).with("customer", MARKER)]).await;

    let reasons = testkit::dead_letter_reasons(&inventory.topic, CONSUMER, 2).await;
    assert!(reasons.iter().any(|reason| reason.contains(MARKER)), "{reasons:?}");
    testkit::until("the retry", async || (inventory.effects().await.0 == 1).then_some(())).await;

    observer.stop_without_marker(service).await;
    assert!(observer.has_spans());
    observer.until_logged(&["SQLSTATE P0001"]).await;
}

#[tokio::test]
async fn service_reports_ready_only_while_its_database_is_reachable() {
    let inventory = Inventory::new().await;
    let brokers = testkit::kafka().brokers;
    let settings = [
        ("BREW__GRPC__ADDRESS", "127.0.0.1:0"),
        ("BREW__KAFKA__BROKERS", &brokers),
        ("BREW__CONSUMER__GROUP", &inventory.topic),
        ("BREW__CONSUMER__TOPICS", &inventory.topic),
    ];
    testkit::assert_readiness_follows_database(PROGRAM, &inventory.database, &settings).await;
}

/// The consumer does not use the table of the reverted migration, so only the check of the schema keeps it waiting.
#[tokio::test]
async fn service_consumes_nothing_and_names_migrate_until_its_schema_is_current() {
    let inventory = Inventory::new().await;
    let newest = Vec::from_iter(migrations().pop());
    database::revert(&inventory.database.pool().await, newest).await.unwrap();
    inventory.send(&[order(1, &[("latte", 1)])]).await;
    let brokers = testkit::kafka().brokers;
    let settings = [
        ("BREW__DATABASE__URL", inventory.database.url.as_str()),
        ("BREW__GRPC__ADDRESS", "127.0.0.1:0"),
        ("BREW__KAFKA__BROKERS", &brokers),
        ("BREW__CONSUMER__GROUP", &inventory.topic),
        ("BREW__CONSUMER__TOPICS", &inventory.topic),
    ];
    let observer = Observer::new().await;
    let _service = observer.start(PROGRAM, &[], &settings);
    observer.until_served("/readyz", "`inventory-service migrate`").await;

    let one_off = run_to_end(PROGRAM, &["--exit-when-idle"], &settings).await;
    let printed = String::from_utf8(one_off.stderr).unwrap();
    assert!(!one_off.status.success() && printed.contains("`inventory-service migrate`"), "{printed}");
    assert_eq!(inventory.database.number("select count(*) from restore_check").await, 0);
    assert_eq!(inventory.effects().await, (0, 0, 0));

    assert!(run_to_end(PROGRAM, &["migrate"], &settings).await.status.success());
    observer.until_served("/readyz", "200 OK").await;
    testkit::until("the reservation", async || (inventory.effects().await == (1, 1, 1)).then_some(())).await;
}

/// Such a restore replaces the migration history, but leaves the tables that the dump does not have.
#[tokio::test]
async fn service_that_starts_after_a_partial_restore_asks_for_an_empty_database() {
    let inventory = Inventory::new().await;
    inventory.database.execute("delete from seaql_migrations where version like 'recovery%'").await;
    let brokers = testkit::kafka().brokers;
    let settings = [
        ("BREW__DATABASE__URL", inventory.database.url.as_str()),
        ("BREW__GRPC__ADDRESS", "127.0.0.1:0"),
        ("BREW__KAFKA__BROKERS", &brokers),
        ("BREW__CONSUMER__GROUP", &inventory.topic),
        ("BREW__CONSUMER__TOPICS", &inventory.topic),
    ];
    let observer = Observer::new().await;
    let _service = observer.start(PROGRAM, &[], &settings);

    observer.until_served("/readyz", "restore it into an empty one").await;
    observer.until_logged(&["restore it into an empty one"]).await;
}

#[tokio::test]
async fn service_is_not_ready_until_its_role_may_store_offsets() {
    let inventory = Inventory::new().await;
    let role = inventory.database.name();
    let setup = format!(
        "create role {role} login password 'p';
         grant all on all tables in schema public to {role};
         grant all on all sequences in schema public to {role};
         grant all on all functions in schema public to {role};
         revoke update on inbox_offsets from {role}"
    );
    inventory.database.execute(&setup).await;
    let url = format!("{}?user={role}&password=p", inventory.database.url);
    let brokers = testkit::kafka().brokers;
    let settings = [
        ("BREW__DATABASE__URL", url.as_str()),
        ("BREW__GRPC__ADDRESS", "127.0.0.1:0"),
        ("BREW__KAFKA__BROKERS", &brokers),
        ("BREW__CONSUMER__GROUP", &inventory.topic),
        ("BREW__CONSUMER__TOPICS", &inventory.topic),
    ];
    let observer = Observer::new().await;
    let _service = observer.start(PROGRAM, &[], &settings);
    observer.until_served("/readyz", "UPDATE on inbox_offsets").await;

    inventory.database.execute(&format!("grant update on inbox_offsets to {role}")).await;
    observer.until_served("/readyz", "200 OK").await;
}

/// Covers a misspelt setting, a value that is out of range, and an unknown value of `BREW_FAULT_INJECTION`.
#[tokio::test]
async fn service_refuses_to_start_with_an_invalid_configuration() {
    let typo = run_to_end(PROGRAM, &[], &[("BREW__CONSUMER__GRUOP", "x")]).await;
    assert!(!typo.status.success());
    assert!(String::from_utf8(typo.stderr).unwrap().contains("`consumer.gruop`"));
    let zero = run_to_end(PROGRAM, &[], &[("BREW__CONSUMER__MEMBERS", "0")]).await;
    assert!(!zero.status.success());
    assert!(String::from_utf8(zero.stderr).unwrap().contains("`consumer.members`"));
    let fault = run_to_end(PROGRAM, &[], &[("BREW_FAULT_INJECTION", "sometimes")]).await;
    assert!(!fault.status.success());
    assert!(String::from_utf8(fault.stderr).unwrap().contains("sometimes"));
}

#[tokio::test]
async fn migrations_can_be_reverted_and_reapplied() {
    let database = testkit::database_without_template(migrations()).await;
    let pool = database.pool().await;
    database::revert(&pool, migrations()).await.unwrap();
    database::migrate(&pool, migrations()).await.unwrap();
    assert_eq!(database.number("select count(*) from stock").await, 8);
}
