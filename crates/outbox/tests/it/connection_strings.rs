//! Tests that each supported form of connection string works for the connection pool, the relay's SQL session and the
//! replication connection.

use outbox::{Session, cdc::Changes, migrations};
use sea_orm::ConnectionTrait;
use testkit::{TestDatabase, server_of, session_options};

#[tokio::test]
async fn each_connection_string_form_works_in_all_three_postgres_clients() {
    let database = testkit::database(migrations("shop")).await;
    let (server, name) = (server_of(&database.url), database.url.rsplit('/').next().unwrap());
    let (host, port) = server.split_once(':').unwrap();
    let admin = database.client().await;
    admin.batch_execute(&format!("create role {name} superuser login")).await.unwrap();
    let url = |password: &str, rest: &str| format!("postgres://{name}:{password}@{server}/{name}{rest}");
    for (password, url) in [
        ("p", url("p", "?pgbouncer=true&schema=public&gssencmode=disable&connection_limit=1")),
        ("p", url("p", " ")),
        ("Sec@ret9", url("Sec@ret9", "")),
        ("a#b/c?d", url("a#b/c?d", "?sslmode=disable")),
        ("a b+c", format!("host={host} port={port} dbname={name} user={name} password='a b+c'")),
        ("p", format!("jdbc:postgresql://{server}/{name}?user={name}&password=p")),
    ] {
        admin.batch_execute(&format!("alter role {name} password '{password}'")).await.unwrap();
        let options = session_options(&url);
        Session::connect(&options).await.expect(&url).poll().await.expect(&url);
        Changes::check_connection(&options).await.expect(&url);
        TestDatabase { url }.pool().await.execute_unprepared("table outbox").await.expect(&options.url);
    }
}

/// If the outbox exists in another schema, the migration must fail with advice to remove the `schema` parameter.
#[tokio::test]
async fn migration_creates_the_outbox_in_the_schema_given_in_the_url() {
    let in_schema = async |installed| TestDatabase {
        url: format!("{}?schema=shop", testkit::database(installed).await.url),
    };
    let new = in_schema(Vec::new()).await;
    for _ in 0..2 {
        database::migrate_at(&new.options(), migrations("shop"), None).await.unwrap();
    }
    Session::connect(&session_options(&new.url)).await.unwrap();

    let existing = in_schema(migrations("shop")).await.options();
    let error = database::migrate_at(&existing, migrations("shop"), None).await.unwrap_err();
    assert!(telemetry::chain(&error).contains("remove `schema`"));
}
