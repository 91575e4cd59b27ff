//! Tests that Debezium and Brew's publisher send the same records when both read a Brew outbox. Debezium is configured
//! as in docs/outbox/debezium.md.

use std::{collections::BTreeMap, time::Duration};

use messaging::Received;

use crate::{
    common::Stage,
    connect::{Connect, deploy_file},
};

const EVENTS: usize = 200;

/// The headers that both Debezium and Brew send.
const HEADERS: [&str; 5] = ["outbox-id", "aggregate-id", "outbox-source", "event-id", "event-type"];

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
    messaging::reader::read_all(&stage.kafka, &stage.topic, Duration::from_secs(60)).await.unwrap()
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
async fn debezium_and_brew_send_the_same_records_for_the_same_rows() {
    let stage = Stage::polling(testkit::kafka()).await;
    let client = stage.database.client().await;
    outbox::cdc::setup_stream(&client).await.unwrap();
    let slot = "select pg_create_logical_replication_slot('brew_debezium', 'pgoutput')";
    client.batch_execute(slot).await.unwrap();
    // Write the rows before the Debezium connector starts. The connector still reads them, because it starts at the
    // position of the slot that was created above.
    append(&stage).await;
    let connect = Connect::start(&stage.database, &[deploy_file("connector.properties")], "");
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
}
