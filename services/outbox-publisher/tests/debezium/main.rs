//! Checks that Debezium, configured as in docs/outbox/debezium.md, and Brew's publisher send the same records for one
//! outbox. Run it with `make test-debezium`. The test needs Java, and the jars of deploy/debezium/pom.xml in the folder
//! that `DEBEZIUM_JARS` names.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

#[path = "../common/mod.rs"]
#[expect(dead_code, reason = "other test binaries use the remaining helpers")]
mod common;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use common::Stage;
use messaging::Received;
use testkit::Service;

const EVENTS: usize = 200;

/// The headers that both Debezium and Brew send.
const HEADERS: [&str; 5] = ["outbox-id", "aggregate-id", "outbox-source", "event-id", "event-type"];

/// Splits `postgres://user:password@host:port/name` into libpq's environment variables.
fn libpq(url: &str) -> [(&'static str, String); 5] {
    let (user, rest) = url.strip_prefix("postgres://").and_then(|rest| rest.split_once('@')).unwrap();
    let (user, password) = user.split_once(':').unwrap();
    let (address, name) = rest.split_once('/').unwrap();
    let (host, port) = address.split_once(':').unwrap();
    [("PGUSER", user), ("PGPASSWORD", password), ("PGHOST", host), ("PGPORT", port), ("PGDATABASE", name)]
        .map(|(variable, value)| (variable, value.to_owned()))
}

fn debezium(stage: &Stage, offsets: &str) -> Service {
    let jars =
        std::env::var("DEBEZIUM_JARS").expect("DEBEZIUM_JARS: run this test with `make test-debezium`");
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap();
    let file = |name: &str| root.join("deploy/debezium").join(name).display().to_string();
    let listener = format!("http://{}", testkit::free_address());
    let postgres = libpq(&stage.database.url);
    let mut settings = vec![
        ("KAFKA_BROKERS", stage.kafka.brokers.as_str()),
        ("CONNECT_LISTENER", listener.as_str()),
        ("CONNECT_OFFSETS", offsets),
    ];
    settings.extend(postgres.iter().map(|(variable, value)| (*variable, value.as_str())));
    let (classes, worker, connector) =
        (format!("{jars}/*"), file("worker.properties"), file("connector.properties"));
    let arguments = [
        "-Xmx512M",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
        "-cp",
        &classes,
        "org.apache.kafka.connect.cli.ConnectStandalone",
        &worker,
        &connector,
    ];
    Service::start("java", &arguments, &settings)
}

async fn append(stage: &Stage) {
    let insert = format!(
        "select outbox_append('order-' || n % 20, '{}',
                jsonb_build_object('type', 'order.created', 'n', n, 'note', 'Größe ☕',
                                   'total', 12345678901234567890.10),
                'order.created')
           from generate_series(1, {EVENTS}) n",
        stage.topic
    );
    stage.database.client().await.batch_execute(&insert).await.unwrap();
}

async fn read(stage: &Stage) -> Vec<Received> {
    messaging::read_all(&stage.kafka, &stage.topic, Duration::from_secs(60)).await.unwrap()
}

/// A record's partition, key, value and headers.
type Content = (i32, Vec<u8>, Vec<u8>, Vec<Option<String>>);

/// Returns a record's outbox id and its content.
fn id_and_content(record: &Received) -> (String, Content) {
    let header = |name: &&str| record.header(name).map(ToString::to_string);
    let id = record.header("outbox-id").unwrap().to_string();
    let headers = HEADERS.iter().map(header).collect();
    (id, (record.partition, record.key.clone(), record.payload.clone(), headers))
}

#[tokio::test]
async fn debezium_and_brews_publisher_send_the_same_records_for_the_same_rows() {
    let stage = Stage::polling(testkit::kafka()).await;
    let client = stage.database.client().await;
    outbox::setup_stream(&client).await.unwrap();
    let slot = "select pg_create_logical_replication_slot('brew_debezium', 'pgoutput')";
    client.batch_execute(slot).await.unwrap();
    // Write the rows before the Debezium connector starts. The connector still reads them, because it starts at the
    // position of the slot that was created above.
    append(&stage).await;
    let folder = std::env::temp_dir().join(format!("brew-debezium-{}", stage.topic));
    std::fs::create_dir_all(&folder).unwrap();
    let connect = debezium(&stage, &folder.join("offsets").display().to_string());
    let all = async || Some(read(&stage).await).filter(|records| records.len() >= EVENTS);
    let from_debezium = testkit::until("Debezium's records", all).await;
    assert_eq!(from_debezium.len(), EVENTS);
    drop(connect);
    stage.drain().await;
    let both = read(&stage).await;
    assert_eq!(both.len(), 2 * EVENTS);
    let mut seen: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for (id, copies) in both.iter().map(id_and_content) {
        seen.entry(id).or_default().push(copies);
    }
    assert_eq!(seen.len(), EVENTS);
    for (id, copies) in &seen {
        assert_eq!(copies[0], copies[1], "row {id}, Debezium's and Brew's");
        assert!(copies[0].3.iter().all(Option::is_some), "row {id}: {copies:?}");
    }
    // Each event is in the topic twice with the same id, so a consumer would skip Brew's copy as a duplicate of
    // Debezium's.
    let history = stage.assert_delivered().await;
    assert_eq!((history.ids.len(), history.repeats), (EVENTS, EVENTS));
    std::fs::remove_dir_all(folder).unwrap();
}
