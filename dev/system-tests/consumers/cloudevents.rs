//! Runs a publisher with `relay.cloudevents` on, and tests that the official CloudEvents SDK for Python can parse its
//! records.

use serde_json::{Value, json};

use crate::variable;

const READ: &str = r#"
import json, sys
from cloudevents.core.bindings.kafka import KafkaMessage, from_binary_event
from confluent_kafka import Consumer

consumer = Consumer({"bootstrap.servers": sys.argv[1], "group.id": sys.argv[2], "auto.offset.reset": "earliest"})
consumer.subscribe([sys.argv[2]])
record = consumer.poll(60)
event = from_binary_event(KafkaMessage(dict(record.headers()), record.key(), record.value()))
print(json.dumps({**event.get_attributes(), "data": event.get_data()}, default=str))
"#;

#[tokio::test]
async fn the_cloudevents_sdk_for_python_parses_a_record() {
    let (database, kafka) = (testkit::database(outbox::migrations("ratings")).await, testkit::kafka());
    let topic = testkit::topic(&kafka, None).await;
    database
        .execute(&format!(
            r#"insert into outbox (aggregate_id, topic, payload, created_at, event_id) values ('order-42', '{topic}',
                   '{{"type": "coffee.rated"}}', '2030-01-02 03:04:05.5Z', '00000000-0000-4000-8000-000000000001')"#
        ))
        .await;
    let publisher = std::path::Path::new(env!("CARGO_BIN_EXE_brew")).with_file_name("outbox-publisher");
    let settings = [
        ("DATABASE_URL", &*database.url),
        ("KAFKA_BROKERS", &kafka.brokers),
        ("BREW__RELAY__CLOUDEVENTS", "true"),
    ];
    assert!(
        testkit::run_to_end(publisher.to_str().unwrap(), &["--exit-when-drained"], &settings)
            .await
            .status
            .success()
    );

    let read = testkit::run_to_end(&variable("PYTHON"), &["-c", READ, &kafka.brokers, &topic], &[]).await;
    let event: Value = serde_json::from_slice(&read.stdout).unwrap_or_else(|_| panic!("{read:?}"));
    let expected = json!({
        "specversion": "1.0", "id": "00000000-0000-4000-8000-000000000001", "source": "ratings", "type": "coffee.rated",
        "subject": "order-42", "time": "2030-01-02 03:04:05.500000+00:00", "data": {"type": "coffee.rated"},
    });
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(&event[name], value, "{event}");
    }
}
