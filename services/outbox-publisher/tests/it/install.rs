//! `migrate` in a database that belongs to another application.

use testkit::run_to_end;

use crate::PROGRAM;

/// Runs the publisher with the two variables of a single outbox. Returns its output, or everything if it fails.
pub(crate) async fn run(url: &str, arguments: &str) -> Result<String, String> {
    let settings = [("DATABASE_URL", url), ("KAFKA_BROKERS", &testkit::kafka().brokers)];
    let run = run_to_end(PROGRAM, &arguments.split(' ').collect::<Vec<_>>(), &settings).await;
    let output = String::from_utf8(run.stdout).unwrap();
    if run.status.success() { Ok(output) } else { Err(output + &String::from_utf8_lossy(&run.stderr)) }
}

#[tokio::test]
async fn an_outbox_in_its_own_schema_leaves_the_owners_tables_alone() {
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
async fn the_printed_script_installs_and_upgrades_and_can_be_repeated() {
    let all = outbox::migrations("shop");
    for (applied, history) in [(0, "outbox_migrations"), (13, "seaql_migrations")] {
        let database = testkit::database(all[..applied].to_vec()).await;
        let script = run(&database.url, "migrate --sql --name shop").await.unwrap();
        assert!(!script.contains("${"), "Flyway would read a placeholder");
        database.client().await.batch_execute(&script.repeat(2)).await.unwrap();
        assert_eq!(database.number(&format!("select count(*) from {history}")).await, all.len() as i64);
        database::migrate(&database.pool().await, all.clone()).await.unwrap();
    }
}

#[tokio::test]
async fn the_password_can_come_from_pgpassword_and_a_bad_setting_is_named() {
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
