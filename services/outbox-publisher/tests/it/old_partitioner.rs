//! A bridge and an adoption keep each key in the partition where the old relay has put it.

use std::{collections::BTreeSet, time::Duration};

use messaging::{Headers, Received, Record, producer::Producer};
use testkit::run_to_end;
use tokio::time::Instant;

use crate::{bridged::Bridged, common::PROGRAM, support::OLD_TABLE};

const BRIDGE: &str = "bridge --table public.outbox --key aggregate_id --topic topic --payload payload \
    --pending 'published_at is null' --order-by id --done 'published_at = now()'";
const ADOPT: &str = "migrate --adopt --writers-lock-first";
const PENDING_ROWS: &str = "
    insert into outbox (aggregate_id, topic, payload) select 'key-' || n, 'TOPIC', '{}' from generate_series(1, 30) n";
const FIX: &str = "BREW__KAFKA__CLIENT__PARTITIONER=consistent_random";
const TIMEOUT: Duration = Duration::from_secs(20);

/// Sends a record for each of 30 keys, and lets librdkafka choose their partitions.
async fn send_as_old_relay(topic: &str, partitioner: &str) {
    let mut options = testkit::kafka();
    options.client.insert("partitioner".to_owned(), partitioner.into());
    let keys = Vec::from_iter((1..=30).map(|number| format!("key-{number}")));
    let records = keys.iter().map(|key| Record::new(topic, key.as_bytes(), b"{}", Headers::default()));

    let mut producer = Producer::connect(&options, "old-relay", TIMEOUT).await.unwrap();
    let outcome = producer.send(records.collect(), Instant::now() + TIMEOUT).await;
    assert!(outcome.failure.is_none(), "{:?}", outcome.failure);
}

/// The old relay has used librdkafka's default partitioner, and has left a pending row for each key.
async fn old_installation() -> Bridged {
    let fixture = Bridged::new(&format!("{OLD_TABLE}{PENDING_ROWS}")).await;
    send_as_old_relay(&fixture.topic, "consistent_random").await;
    fixture
}

fn assert_keys_stayed(records: &[Received]) {
    let places = BTreeSet::from_iter(records.iter().map(|record| (&record.key, record.partition)));
    assert_eq!((records.len(), places.len()), (60, 30));
}

/// Returns both output streams of a command that must succeed. `variables` are shell assignments.
async fn run_with(fixture: &Bridged, variables: &str, arguments: &str) -> String {
    let script = format!("unset KAFKA_BROKERS; {variables} \"$0\" {arguments} 2>&1");
    let run = run_to_end("sh", &["-c", &script, PROGRAM], &[("DATABASE_URL", &fixture.url)]).await;
    let output = String::from_utf8(run.stdout).unwrap();
    assert!(run.status.success(), "{output}");
    output
}

#[tokio::test]
async fn bridge_and_adoption_keep_the_keys_of_librdkafkas_default_partitioner() {
    for command in [BRIDGE, ADOPT] {
        let mut fixture = old_installation().await;
        if command == ADOPT {
            fixture.url = fixture.database.url.clone();
        }

        let preview = fixture.run(&format!("{command} --dry-run")).await.unwrap();
        assert!(preview.contains("would store") && preview.contains("consistent_random"), "{preview}");
        fixture.run(command).await.unwrap();

        assert!(outbox::kafka::cluster(&fixture.outbox().await).await.unwrap().is_some());
        assert_keys_stayed(&fixture.drain().await);
    }
}

#[tokio::test]
async fn bridge_of_an_empty_table_finds_its_constant_topic() {
    let fixture = old_installation().await;
    fixture.execute("truncate outbox").await;

    fixture.run(&BRIDGE.replace("--topic topic", "--topic \"'TOPIC'\"")).await.unwrap();
    fixture.execute(PENDING_ROWS).await;

    assert_keys_stayed(&fixture.drain().await);
}

#[tokio::test]
async fn bridge_warns_and_binds_nothing_unless_it_can_keep_the_keys() {
    let fixture = old_installation().await;
    let brokers = format!("BREW__KAFKA__BROKERS={}", testkit::kafka().brokers);
    let silent_broker = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();

    let unnamed = run_with(&fixture, "", BRIDGE).await;
    assert!(unnamed.contains("neither KAFKA_BROKERS") && unnamed.contains(FIX), "{unnamed}");

    let variable = format!("KAFKA_BROKERS={}", silent_broker.local_addr().unwrap());
    let unreachable = run_with(&fixture, &variable, BRIDGE).await;
    assert!(unreachable.contains("no broker is reachable") && unreachable.contains(FIX), "{unreachable}");

    let variables = format!("{brokers} BREW__KAFKA__CLIENT__PARTITIONER=murmur2_random");
    let conflicting = run_with(&fixture, &variables, BRIDGE).await;
    assert!(conflicting.contains("set consistent_random"), "{conflicting}");

    send_as_old_relay(&fixture.topic, "murmur2_random").await;
    let mixed = run_with(&fixture, &brokers, BRIDGE).await;
    assert!(mixed.contains("fit neither") && mixed.contains(FIX), "{mixed}");

    let client = fixture.outbox().await;
    assert_eq!(outbox::kafka::cluster(&client).await.unwrap(), None);
    assert!(outbox::kafka::topics(&client).await.unwrap().is_empty());
}
