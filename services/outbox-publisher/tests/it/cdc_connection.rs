//! Tests of the replication connection that CDC mode opens. Postgres can refuse a replication connection while
//! accepting ordinary connections.

use nix::sys::signal::Signal;
use testkit::{Server, Service, TestDatabase, free_address, http_get, run_to_end, until};

use crate::common::{PROGRAM, Stage, terminate};

/// Starts a publisher in CDC mode and waits until it has published a new row. Returns the publisher and its admin
/// address.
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
async fn cdc_opens_its_replication_connection_as_a_role_with_an_md5_password() {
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
    until("the stream", async || http_get(&admin, "/metrics").await.filter(|all| all.contains(active))).await;
}

/// Also checks that `setup-cdc --check` fails and reports the refused connection.
#[tokio::test]
async fn publisher_falls_back_to_polling_if_its_replication_connection_is_refused() {
    let database = testkit::database(outbox::migrations("shop")).await;
    testkit::stream(&database).await;
    let proxy = testkit::Proxy::start().await;
    proxy.refuse(|startup| startup.windows(21).any(|bytes| bytes == b"replication\0database\0"));
    let url = proxy.url_for(&database.url);
    let database = TestDatabase { url: format!("{url}?sslmode=disable") };

    let checked = check(&database).await;
    assert!(!checked.status.success());
    assert!(String::from_utf8_lossy(&checked.stderr).contains("cannot open a replication connection"));
    publish_in_cdc_mode(&database).await;
}

/// On Amazon RDS, membership in `rds_replication` replaces the REPLICATION attribute, so `setup-cdc --check` must not
/// reject such a member for lacking the attribute. It must try a replication connection instead. The test server is a
/// plain Postgres, where `rds_replication` grants nothing, so that connection fails.
#[tokio::test]
async fn setup_cdc_check_tries_a_replication_connection_for_a_member_of_rds_replication() {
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

/// The roles follow deploy/postgres/roles.sql: the session acts as the role that owns the tables, but the login role
/// reads the WAL. If the login role lacks REPLICATION, the error from `setup-cdc` must name the login role.
#[tokio::test]
async fn publisher_falls_back_to_polling_while_its_login_role_lacks_the_replication_attribute() {
    let mut stage = Stage::polling(testkit::kafka()).await;
    stage.database = testkit::database(Vec::new()).await;
    let admin = stage.database.client().await;
    let (server, name) = stage.database.url.rsplit_once('/').unwrap();
    let (owner, login) = (format!("owner_{name}"), format!("publisher_{name}"));
    let roles = format!(
        "create role {owner}; create role {login} login password 'brew'; grant {owner} to {login};
         alter database {name} owner to {owner}; alter role {login} in database {name} set role to {owner}"
    );
    admin.batch_execute(&roles).await.unwrap();
    let (_, address) = server.split_once('@').unwrap();
    stage.database.url = format!("postgres://{login}:brew@{address}/{name}");
    let url = stage.database.url.clone();
    let run = async |arguments: &[&str]| {
        let run = run_to_end(PROGRAM, arguments, &[("BREW__SOURCES__SHOP__URL", url.as_str())]).await;
        (run.status.success(), String::from_utf8(run.stderr).unwrap())
    };
    assert!(run(&["migrate", "--name", "shop"]).await.0);
    // The publisher is configured for CDC, but its login role lacks REPLICATION. The publisher must poll, and must
    // leave the mode in the database set to polling.
    let publisher = stage.publisher(&[("BREW__SOURCES__SHOP__MODE", "cdc")]);
    stage.append(300, 50).await;
    stage.until_published().await;
    terminate(publisher).await;
    assert_eq!(outbox::cdc::mode(&stage.database.client().await).await.unwrap(), outbox::cdc::Mode::Polling);
    let (succeeded, stderr) = run(&["setup-cdc"]).await;
    assert!(!succeeded && stderr.contains(&format!("ALTER ROLE \"{login}\" REPLICATION")), "{stderr}");
    // If an operator sets the mode to CDC in the database, the publisher keeps polling. It starts reading the WAL once
    // its login role has REPLICATION.
    testkit::set_mode(&mut stage.database.client().await, outbox::cdc::Mode::Cdc).await;
    let publisher = stage.publisher(&[]);
    stage.append(300, 50).await;
    stage.until_published().await;
    admin.batch_execute(&format!("alter role {login} replication")).await.unwrap();
    stage.until_streaming().await;
    terminate(publisher).await;
    for _ in 0..2 {
        let publisher = stage.publisher(&[]);
        stage.until_streaming().await;
        stage.append(300, 50).await;
        stage.until_published().await;
        publisher.signal(Signal::SIGKILL);
        publisher.ended().await;
    }
    // A role management tool might revoke REPLICATION. The publisher then polls, although the stored mode is CDC.
    admin.batch_execute(&format!("alter role {login} noreplication")).await.unwrap();
    let publisher = stage.publisher(&[]);
    stage.append(300, 50).await;
    stage.until_published().await;
    terminate(publisher).await;
    admin.batch_execute(&format!("alter role {login} replication")).await.unwrap();
    let publisher = stage.publisher(&[]);
    stage.until_streaming().await;
    terminate(publisher).await;
    // Without REPLICATION, the publisher cannot drop the slot, and `outbox_shard.streamed` still reserves the shards
    // for CDC. The switch to polling must work anyway.
    admin.batch_execute(&format!("alter role {login} noreplication")).await.unwrap();
    testkit::set_mode(&mut stage.database.client().await, outbox::cdc::Mode::Polling).await;
    let publisher = stage.publisher(&[]);
    stage.append(300, 50).await;
    stage.until_published().await;
    terminate(publisher).await;
    stage.assert_delivered().await;
    admin.batch_execute(&format!("alter role {login} replication")).await.unwrap();
    assert!(run(&["setup-cdc", "--remove"]).await.0);
}

/// With a multi-host URL, CDC uses the first host that responds, as polling does.
#[tokio::test]
async fn cdc_skips_an_unreachable_host_in_a_multi_host_url() {
    let mut stage = Stage::cdc(testkit::kafka()).await;
    let (before, address) = stage.database.url.rsplit_once('@').unwrap();
    stage.database.url = format!("{before}@127.0.0.1:1,{address}");
    for command in [&["migrate", "--name", "shop"][..], &["await-schema"]] {
        let url = [("BREW__SOURCES__SHOP__URL", stage.database.url.as_str())];
        let run = run_to_end(PROGRAM, command, &url).await;
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    }
    let publisher = stage.publisher(&[]);
    stage.until_streaming().await;
    stage.append(100, 10).await;
    stage.until_published().await;
    terminate(publisher).await;
    stage.assert_delivered().await;
}
