//! `migrate` installs the outbox in an empty database or in the database of another application.

use testkit::run_to_end;

use crate::{
    common::{PROGRAM, Stage},
    support::{OLD_TABLE, first_fix, run},
};

#[tokio::test]
async fn migration_into_a_separate_schema_leaves_application_tables_unchanged() {
    let own = database::Migration::new("app_0001", "create table outbox (note text)", "");
    let (database, topic) =
        (testkit::database(vec![own]).await, testkit::topic(&testkit::kafka(), None).await);
    assert!(run(&database.url, "migrate").await.unwrap_err().contains("--adopt"));

    let url = format!("{}?schema=Brew%20Box", database.url);
    run(&url, "migrate --inbox").await.unwrap();
    database.number(&format!("select \"Brew Box\".outbox_append('a', '{topic}', '{{}}')")).await;
    for step in ["migrate", "await-schema", "setup-cdc", "--exit-when-drained"] {
        run(&url, step).await.unwrap();
    }
    assert_eq!(testkit::read(&topic).await.len(), 1);
    assert_eq!(database.number("select count(*) from seaql_migrations").await, 1);
    assert_eq!(database.number("select count(*) from pg_tables where schemaname = 'public'").await, 2);
}

#[tokio::test]
async fn doctor_suggests_the_schema_parameter_that_is_missing_from_the_url() {
    let database = testkit::database(Vec::new()).await;
    let migrated = run(&format!("{}?schema=box", database.url), "migrate").await.unwrap();
    assert!(migrated.contains("default: the schema is up to date"), "{migrated}");
    let report = run(&database.url, "doctor").await.unwrap_err();
    assert!(report.contains("put ?schema=box in the URL"), "{report}");
}

#[tokio::test]
async fn migrate_with_the_sql_flag_prints_an_idempotent_script_that_applies_every_migration() {
    let all = outbox::migrations("shop");
    for (applied, history) in [(0, "outbox_migrations"), (13, "seaql_migrations")] {
        let database = testkit::database(all[..applied].to_vec()).await;
        let script = run(&database.url, "migrate --sql --name shop").await.unwrap();
        assert!(!script.contains("${"), "Flyway would read a placeholder");
        let placeholder = script.lines().find(|line| line.contains('?') && !line.starts_with("--"));
        assert_eq!(placeholder, None, "Knex replaces a question mark, even in a string");
        database.client().await.batch_execute(&script.repeat(2)).await.unwrap();
        assert_eq!(database.number(&format!("select count(*) from {history}")).await, all.len() as i64);
        database::migrate(&database.pool().await, all.clone()).await.unwrap();
    }
}

/// Also checks that the error for an invalid Postgres or Kafka address names the setting.
#[tokio::test]
async fn publisher_uses_pgpassword_if_the_database_url_has_no_password() {
    let database = testkit::database(Vec::new()).await;
    let password =
        database.url.parse::<database::ConnectionString>().unwrap().get("password").unwrap().to_owned();
    let url = database.url.replace(&format!(":{password}@"), "@");
    let settings = [("DATABASE_URL", url.as_str()), ("PGPASSWORD", &password)];
    for step in ["migrate", "setup-cdc", "--exit-when-drained"] {
        let run = run_to_end(PROGRAM, &[step], &settings).await;
        assert!(run.status.success(), "{run:?}");
    }
    for (variable, name) in [
        ("DATABASE_URL", "DATABASE_URL"),
        ("KAFKA_BROKERS", "KAFKA_BROKERS"),
        ("BREW__SOURCES__A__URL", "sources.a.url"),
        ("BREW__KAFKA__BROKERS", "kafka.brokers"),
    ] {
        let run = run_to_end(PROGRAM, &[], &[settings[0], (variable, "http://127.0.0.1")]).await;
        assert!(String::from_utf8_lossy(&run.stderr).contains(name), "{run:?}");
    }
}

/// A writer in any language needs only `migrate` and an `INSERT`. The record's `outbox-source` header carries the name
/// that was passed to `migrate --name`.
#[tokio::test]
async fn migrate_creates_a_named_outbox_in_an_empty_database() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(Vec::new()).await;
    let settings =
        [("BREW__SOURCES__SHOP__URL", database.url.as_str()), ("BREW__KAFKA__BROKERS", &kafka.brokers)];
    for _ in 0..2 {
        let migrated = run_to_end(PROGRAM, &["migrate", "--name", "kiosk"], &settings).await;
        assert!(migrated.status.success(), "{}", String::from_utf8_lossy(&migrated.stderr));
    }
    let insert = format!("insert into outbox (aggregate_id, topic, payload) values ('a', '{topic}', '{{}}')");
    database.client().await.batch_execute(&insert).await.unwrap();
    let run = run_to_end(PROGRAM, &["--exit-when-drained"], &settings).await;
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    let records = testkit::read(&topic).await;
    assert_eq!(records[0].header(events::header::OUTBOX_SOURCE), Some("kiosk"));
}

/// The application already has its own table named `outbox`, which must not prevent the installation.
#[tokio::test]
async fn migrate_can_install_the_inbox_without_the_outbox() {
    let database = testkit::database(Vec::new()).await;
    database.execute("create table outbox (own text)").await;
    for schema in ["public", "other"] {
        for _ in 0..2 {
            run(&format!("{}?schema={schema}", database.url), "migrate --inbox --no-outbox").await.unwrap();
        }
        let accept = format!("select {schema}.inbox_accept('c', 'the same id')::integer::bigint");
        assert_eq!([database.number(&accept).await, database.number(&accept).await], [1, 0]);
    }
    assert_eq!(database.number("select count(*) from pg_class where relname = 'outbox_shard'").await, 0);
}

#[tokio::test]
async fn migration_script_restores_the_lock_timeout_of_the_transaction_that_runs_it() {
    let database = testkit::database(Vec::new()).await;
    let (client, script) = (database.client().await, run(&database.url, "migrate --sql").await.unwrap());
    client.batch_execute(&format!("begin; set local lock_timeout = '7s'; {script}")).await.unwrap();
    assert_eq!(client.query_one("show lock_timeout", &[]).await.unwrap().get::<_, &str>(0), "7s");
}

#[tokio::test]
async fn migrate_reports_what_it_did() {
    let database = testkit::database(Vec::new()).await;
    let first = run(&database.url, "migrate --name billing").await.unwrap();
    let count = outbox::migrations("billing").len();
    assert!(first.contains("default: created the outbox billing\n"), "{first}");
    assert!(first.contains(&format!("default: applied {count} migration(s)\n")), "{first}");
    let second = run(&database.url, "migrate --name other").await.unwrap();
    assert!(!second.contains("created") && !second.contains("applied"), "{second}");
}

/// Starts `migrate` three times, and lets all of them wait for the migration lock.
async fn migrate_concurrently(database: &testkit::TestDatabase, migrate: impl AsyncFn()) {
    let holder = database.client().await;
    holder.batch_execute("select pg_advisory_lock(4711001)").await.unwrap();
    let all_wait = "select from pg_stat_activity
                     where datname = current_database() and wait_event = 'advisory' having count(*) = 3";
    let release = async {
        testkit::until("three waiting commands", async || holder.query_one(all_wait, &[]).await.ok()).await;
        holder.batch_execute("select pg_advisory_unlock_all()").await.unwrap();
    };
    tokio::join!(migrate(), migrate(), migrate(), release);
}

/// Test databases default to repeatable read.
#[tokio::test]
async fn concurrent_migrations_all_succeed() {
    for (installed, parameters, command) in [
        (0, "", "migrate"),
        (0, "", "migrate --inbox --no-outbox"),
        (0, "?schema=brew", "migrate --inbox"),
        (18, "", "migrate --inbox"),
    ] {
        let database = testkit::database(outbox::migrations("shop")[..installed].to_vec()).await;
        let url = format!("{}{parameters}", database.url);
        migrate_concurrently(&database, async || {
            let output = run(&url, command).await.unwrap();
            assert!(output.contains("the schema is up to date"), "{command}: {output}");
        })
        .await;
    }
}

#[tokio::test]
async fn concurrent_migrations_of_a_service_into_a_new_schema_all_succeed() {
    let database = testkit::database(Vec::new()).await;
    let options =
        database::Options { url: format!("{}?schema=brew", database.url).into(), ..database.options() };
    migrate_concurrently(&database, async || {
        database::migrate_at(&options, inbox::migrations(), None).await.unwrap()
    })
    .await;

    let applied = database.number("select count(*) from brew.seaql_migrations").await;
    assert_eq!(applied as usize, inbox::migrations().len());
}

#[tokio::test]
async fn concurrent_migrations_that_adopt_a_table_all_succeed() {
    let database = testkit::database(Vec::new()).await;
    database
        .execute(&format!("{OLD_TABLE} insert into outbox values (default, 'a', 'orders', '{{}}')"))
        .await;
    migrate_concurrently(&database, async || {
        drop(run(&database.url, "migrate --adopt --writers-lock-first").await.unwrap())
    })
    .await;

    assert_eq!(database.number("select count(event_id) from outbox").await, 1);
}

/// The library and a command behind a pooler have only the script's own lock.
#[tokio::test]
async fn concurrent_migrations_succeed_in_sessions_that_have_found_no_tables() {
    let database = testkit::database(Vec::new()).await;
    let migrations = outbox::migrations("shop");
    migrate_concurrently(&database, async || {
        let client = database.client().await;
        assert_eq!(
            outbox::install::missing_migrations(&client, &migrations).await.unwrap().len(),
            migrations.len()
        );
        outbox::install::install(&client, &migrations, None).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn search_path_parameter_gets_a_warning_and_moves_no_outbox() {
    let database = testkit::database(Vec::new()).await;
    let url = format!("{}?search_path=box", database.url);
    let settings = [("DATABASE_URL", url.as_str())];

    for arguments in [&["migrate"][..], &["migrate", "--sql"]] {
        let run = run_to_end(PROGRAM, arguments, &settings).await;
        assert!(String::from_utf8_lossy(&run.stderr).contains("use schema="), "{run:?}");
    }
    assert!(run(&url, "doctor").await.unwrap().contains("use schema="));
    assert_eq!(database.number("select count(to_regclass('public.outbox'))").await, 1);
}

/// Upgrades the outbox of `database` with `migrate`, while a backup locks it. Only the first attempt may block writers.
async fn upgrade_during_backup(database: &testkit::TestDatabase, migrate: impl Future<Output = ()>) {
    let backup = database.client().await;
    let lock = "set application_name = pg_dump; begin; lock outbox, outbox_control in access share mode";
    backup.batch_execute(lock).await.unwrap();

    let writer = database.client().await;
    let can_write = async || {
        writer.batch_execute("do 'begin lock outbox in row exclusive mode nowait; end'").await.is_ok()
    };
    let observe = async {
        testkit::until("the first attempt", async || (!can_write().await).then_some(())).await;
        testkit::until("its end", async || can_write().await.then_some(())).await;
        let ended = std::time::Instant::now();
        testkit::until("three times the usual pause between two attempts", async || {
            assert!(can_write().await);
            (ended.elapsed().as_millis() > 1500).then_some(())
        })
        .await;
        backup.batch_execute("commit").await.unwrap();
    };
    tokio::join!(migrate, observe);
}

/// The migrations of version 1.4.0.
fn previous_migrations() -> Vec<database::Migration> {
    outbox::migrations("shop")[..30].to_vec()
}

#[tokio::test]
async fn migrate_names_a_running_backup_and_waits_for_it_without_blocking_writers() {
    let database = testkit::database(previous_migrations()).await;
    let migrate = async {
        let run = run_to_end(PROGRAM, &["migrate"], &[("DATABASE_URL", &database.url)]).await;
        let output = String::from_utf8([run.stdout, run.stderr].concat()).unwrap();
        assert!(run.status.success() && output.contains("pg_dump"), "{output}");
    };
    upgrade_during_backup(&database, migrate).await;
}

#[tokio::test]
async fn migration_on_a_pool_waits_for_a_running_backup_without_blocking_writers() {
    let database = testkit::database(previous_migrations()).await;
    let pool = database.pool().await;
    let migrate = async { database::migrate(&pool, outbox::migrations("shop")).await.unwrap() };
    upgrade_during_backup(&database, migrate).await;
}

#[tokio::test]
async fn publisher_is_unready_on_an_old_schema_until_migrate_has_run() {
    let mut stage = Stage::polling(testkit::kafka()).await;
    stage.database = testkit::database(previous_migrations()).await;
    stage.append(10, 2).await;

    let publisher = stage.publisher_that_reports("migrate", &[]).await;
    assert!(run(&stage.database.url, "--exit-when-drained").await.unwrap_err().contains("migrate"));
    assert_eq!(first_fix(&stage.database.url).await, "outbox-publisher migrate");
    assert_eq!(stage.pending().await, 10);

    run(&stage.database.url, "migrate").await.unwrap();
    assert_eq!(stage.finish([publisher]).await.ids.len(), 10);
}
