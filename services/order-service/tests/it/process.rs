//! The order-service binary: settings, migrations and shutdown.

use database::Migration;
use nix::sys::signal::Signal;
use order_service::migrations;
use proto::order::v1::order_service_client::OrderServiceClient;
use testkit::{Observer, Service, free_address, run_to_end, until};
use tonic::Code;

use crate::fixture::order;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_order-service");

#[tokio::test]
async fn service_refuses_to_start_and_reports_every_misspelt_or_invalid_setting() {
    let output = run_to_end(
        PROGRAM,
        &[],
        &[
            ("BREW__DATABASE__ULR", "postgres://u:hunter2@h/d"),
            ("BREW__GRPC__ADDRES", "127.0.0.1:0"),
            ("BREW__DRAIN_GRACE_MS", "soon"),
        ],
    )
    .await;
    assert!(!output.status.success());
    let printed = String::from_utf8(output.stderr).unwrap();
    for key in ["`database.ulr`", "`database.url`", "`grpc.addres`", "`drain_grace_ms`"] {
        assert!(printed.contains(key), "{key} not in {printed}");
    }
    assert!(!printed.contains("hunter2"), "a secret is in {printed}");
}

/// The error must not print an invalid URL, because the URL may contain a password. The password is often what makes
/// the URL invalid: half of all random passwords have a character that a URL does not allow.
#[tokio::test]
async fn error_for_an_invalid_database_url_does_not_print_the_password() {
    for url in ["postgres://u:a@b/hunter2@h/d", "postgres://u:hunter2/d", "'postgres://u:hunter2@h/d'", ""] {
        for command in [&[][..], &["migrate"], &["await-schema"]] {
            let output = run_to_end(PROGRAM, command, &[("BREW__DATABASE__URL", url)]).await;
            let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(!output.status.success() && printed.contains("`database.url`"), "{url}: {printed}");
            assert!(!printed.contains("hunter2"), "{printed}");
        }
    }
}

#[tokio::test]
async fn migrate_command_creates_the_schema_and_can_run_twice() {
    let database = testkit::database(Vec::new()).await;
    for _ in 0..2 {
        let output = run_to_end(PROGRAM, &["migrate"], &[("BREW__DATABASE__URL", &database.url)]).await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    assert_eq!(database.number("select count(*) from menu").await, 8);
    let pool = database.pool().await;
    database::revert(&pool, migrations()).await.unwrap();
    database::migrate(&pool, migrations()).await.unwrap();
    assert_eq!(database.number("select count(*) from menu").await, 8);
}

/// While a migration waits for a table lock, Postgres queues all writers behind it. The migration must therefore give
/// up its wait and retry later.
#[tokio::test]
async fn migration_that_waits_for_a_table_lock_does_not_block_writers_indefinitely() {
    let database = testkit::database(Vec::new()).await;
    let pool = database.pool().await;
    let create_table = Migration::new("one", "create table t (id int)", "drop table t");
    let add_column =
        Migration::new("two", "alter table t add column more int", "alter table t drop column more");
    database::migrate(&pool, vec![create_table.clone()]).await.unwrap();
    let (mut reader, writer) = (database.client().await, database.client().await);
    let reads = reader.transaction().await.unwrap();
    reads.query("select from t", &[]).await.unwrap();
    let writes = async {
        let waits = "select count(*) from pg_locks where relation = 't'::regclass and not granted";
        until("the migration to wait", async || (database.number(waits).await > 0).then_some(())).await;
        writer.batch_execute("set lock_timeout = '30s'; insert into t values (1)").await.unwrap();
        reads.commit().await.unwrap();
    };
    let (migrated, ()) = tokio::join!(database::migrate(&pool, vec![create_table, add_column]), writes);
    migrated.unwrap();
    assert_eq!(database.number("select count(*) from t where more is null").await, 1);
}

/// `await-schema` starts before the migration, as it does in a Kubernetes init container. The command must also accept
/// a schema that was migrated by a newer release.
#[tokio::test]
async fn await_schema_command_exits_once_another_process_has_applied_the_migrations() {
    let database = testkit::database(Vec::new()).await;
    let settings = [("BREW__DATABASE__URL", database.url.as_str())];
    let waiting = Service::start(PROGRAM, &["await-schema"], &settings);
    let client = database.client().await;
    let other_sessions =
        "select 1 from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()";
    let first = format!("{other_sessions} limit 1");
    until("await-schema to connect", async || client.query_opt(&first, &[]).await.unwrap()).await;
    let other = Service::start(PROGRAM, &["await-schema"], &settings);
    let both = format!("{other_sessions} offset 1 limit 1");
    until("the second await-schema to connect", async || client.query_opt(&both, &[]).await.unwrap()).await;
    other.signal(Signal::SIGTERM);
    assert_eq!(other.ended().await.code(), Some(143), "await-schema exits on SIGTERM without a drain");
    assert!(run_to_end(PROGRAM, &["migrate"], &settings).await.status.success());
    assert!(waiting.ended().await.success());
    let later = "insert into seaql_migrations (version, applied_at) values ('order_service_9999_later', 0)";
    client.batch_execute(later).await.unwrap();
    for command in ["migrate", "await-schema"] {
        let output = run_to_end(PROGRAM, &[command], &settings).await;
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    }
    // After a rollback from a newer release, a hotfix may add a migration. That migration must run, even if its name
    // sorts before a migration that the newer release has already applied.
    let more = Migration::new("order_service_0999_hotfix", "create table hotfix ()", "drop table hotfix");
    let all = migrations().into_iter().chain([more]).collect();
    database::migrate(&database.pool().await, all).await.unwrap();
    assert_eq!(database.number("select count(*) from hotfix").await, 0);
}

/// Kafka is unreachable here. The service stays ready, because it can accept orders while their events wait in the
/// outbox.
#[tokio::test]
async fn service_reports_ready_only_while_its_database_is_reachable() {
    let database = testkit::database(migrations()).await;
    let waits =
        "insert into outbox (aggregate_id, topic, payload) values ('order-1', 'brew.orders.v1', '{}')";
    database.client().await.batch_execute(waits).await.unwrap();
    let grpc = free_address();
    let settings = [
        ("BREW__GRPC__ADDRESS", grpc.as_str()),
        ("BREW__KAFKA__BROKERS", "127.0.0.1:1"),
        ("BREW__RELAY__IN_PROCESS", "true"),
    ];
    testkit::assert_readiness_follows_database(PROGRAM, &database, &settings).await;
}

#[tokio::test]
async fn service_refuses_orders_and_names_migrate_until_its_schema_is_current() {
    let database = testkit::database(migrations()).await;
    let newest = Vec::from_iter(migrations().pop());
    database::revert(&database.pool().await, newest).await.unwrap();
    let grpc = free_address();
    let settings = [
        ("BREW__DATABASE__URL", database.url.as_str()),
        ("BREW__GRPC__ADDRESS", grpc.as_str()),
        ("BREW__ORDERS__BACKGROUND", "false"),
    ];
    let observer = Observer::new().await;
    let _service = observer.start(PROGRAM, &[], &settings);

    observer.until_served("/readyz", "`order-service migrate`").await;
    observer.until_logged(&["`order-service migrate`"]).await;
    let connect = async || OrderServiceClient::connect(format!("http://{grpc}")).await.ok();
    let mut client = until("the port to open", connect).await;
    let status = client.place_order(order(&[("latte", 1)])).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert!(status.message().contains("`order-service migrate`"), "{status:?}");

    assert!(run_to_end(PROGRAM, &["migrate"], &settings).await.status.success());
    observer.until_served("/readyz", "200 OK").await;
    client.place_order(order(&[("latte", 1)])).await.unwrap();
}

#[tokio::test]
async fn service_exits_successfully_on_sigterm() {
    let database = testkit::database(migrations()).await;
    let address = free_address();
    let service = Service::start(
        PROGRAM,
        &[],
        &[
            ("BREW__DATABASE__URL", &database.url),
            ("BREW__GRPC__ADDRESS", &address),
            ("BREW__KAFKA__BROKERS", &testkit::kafka().brokers),
        ],
    );
    until("the port to open", async || tokio::net::TcpStream::connect(&address).await.ok()).await;
    service.signal(Signal::SIGTERM);
    assert!(service.ended().await.success());
}
