//! CDC on servers where an ordinary connection works and a replication connection may not.

use testkit::{Server, Service, TestDatabase, asked, free_address, run_to_end, until};

use crate::PROGRAM;

/// Starts a publisher in CDC mode and waits until it has published a new row. Returns it with its admin address.
async fn publish_in_cdc_mode(database: &TestDatabase) -> (Service, String) {
    let (kafka, admin) = (testkit::kafka(), free_address());
    let topic = testkit::topic(&kafka, None).await;
    let settings = [
        ("BREW__SOURCES__SHOP__URL", database.url.as_str()),
        ("BREW__KAFKA__BROKERS", &kafka.brokers),
        ("BREW__ADMIN__ADDRESS", &admin),
    ];
    let publisher = Service::start(PROGRAM, &[], &settings);
    database.number(&format!("select outbox_append('a', '{topic}', '{{}}')")).await;
    until("the record", async || testkit::read(&topic).await.pop()).await;
    (publisher, admin)
}

async fn check(database: &TestDatabase) -> std::process::Output {
    run_to_end(PROGRAM, &["setup-cdc", "--check"], &[("BREW__SOURCES__SHOP__URL", &database.url)]).await
}

#[tokio::test]
async fn a_role_with_an_md5_password_streams() {
    let Some(server) = Server::if_any().await else { return };
    let database = server.database(outbox::migrations("shop")).await;
    testkit::stream(&database).await;
    let client = database.client().await;
    let hba: String = client.query_one("show hba_file", &[]).await.unwrap().get(0);
    std::fs::write(hba, "host all all 127.0.0.1/32 md5\n").unwrap();
    let md5 = "select pg_reload_conf(); set password_encryption = md5; alter role brew password 'brew'";
    client.batch_execute(md5).await.unwrap();

    let checked = check(&database).await;
    assert!(checked.status.success(), "{checked:?}");
    let printed = [checked.stdout, checked.stderr].concat();
    assert!(!String::from_utf8_lossy(&printed).contains("ERROR"), "a successful check logs no error");
    let (_publisher, admin) = publish_in_cdc_mode(&database).await;
    let active = "brew_relay_stream_active{source=\"shop\"} 1";
    until("the stream", async || asked(&admin, "/metrics").await.filter(|all| all.contains(active))).await;
}

#[tokio::test]
async fn the_check_fails_and_polling_continues_when_replication_connections_are_refused() {
    let database = testkit::database(outbox::migrations("shop")).await;
    testkit::stream(&database).await;
    let proxy = testkit::Proxy::start().await;
    let address = testkit::server_of(&database.url);
    proxy.lead_to(address);
    proxy.refuse(|startup| startup.windows(21).any(|bytes| bytes == b"replication\0database\0"));
    let url = database.url.replace(address, &proxy.address.to_string());
    let database = TestDatabase { url: format!("{url}?sslmode=disable") };

    let checked = check(&database).await;
    assert!(!checked.status.success());
    assert!(String::from_utf8_lossy(&checked.stderr).contains("cannot open a replication connection"));
    publish_in_cdc_mode(&database).await;
}

/// This Postgres gives the role no meaning, so it refuses the connection that RDS would accept.
#[tokio::test]
async fn the_connection_attempt_decides_for_a_member_of_rds_replication() {
    let database = testkit::database(outbox::migrations("shop")).await;
    testkit::stream(&database).await;
    let role = database.url.rsplit('/').next().unwrap();
    let create = format!(
        "do $$ begin create role rds_replication; exception when duplicate_object then end $$;
         create role {role} login password 'brew' in role rds_replication, pg_read_all_data, pg_write_all_data"
    );
    database.client().await.batch_execute(&create).await.unwrap();
    let database =
        TestDatabase { url: format!("postgres://{role}:brew@{}/{role}", testkit::server_of(&database.url)) };
    let checked = check(&database).await;
    assert!(
        String::from_utf8_lossy(&checked.stderr).contains("cannot open a replication connection"),
        "{checked:?}"
    );
    publish_in_cdc_mode(&database).await;
}
