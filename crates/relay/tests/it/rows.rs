//! How an outbox row maps to a Kafka record.

use events::header;
use serde_json::{Value, json};
use testkit::drain;

async fn published(insert: &str) -> messaging::Received {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("order-service")).await;
    database.client().await.batch_execute(&insert.replace("$topic", &topic)).await.unwrap();
    drain(&database.url, &kafka).await;
    let mut records = testkit::read(&topic).await;
    assert_eq!(records.len(), 1);
    records.remove(0)
}

/// The record must have the expected key, payload and headers.
#[tokio::test]
async fn row_from_a_plain_sql_insert_becomes_a_complete_kafka_record() {
    let record = published(
        "insert into outbox (aggregate_id, topic, payload) values ('order-42', '$topic', '{\"type\": \"told\"}')",
    )
    .await;
    assert_eq!(record.key, b"order-42");
    assert_eq!(serde_json::from_slice::<Value>(&record.payload).unwrap(), json!({"type": "told"}));
    assert_eq!(record.header(header::OUTBOX_ID), Some("1"));
    assert_eq!(record.header(header::AGGREGATE_ID), Some("order-42"));
    assert_eq!(record.header(header::OUTBOX_SOURCE), Some("order-service"));
    assert_eq!(record.header(header::EVENT_TYPE), Some("told"));
    assert_eq!(record.header(header::CONTENT_TYPE), Some("application/json"));
    assert_eq!(record.header(header::EVENT_ID).unwrap().len(), 36);
    assert_eq!(record.header(header::TRACEPARENT), None);
}

#[tokio::test]
async fn row_headers_reach_kafka_but_cannot_override_the_outbox_id_or_event_type() {
    let record = published(
        "insert into outbox (aggregate_id, topic, payload, event_type, headers)
         values ('order-42', '$topic', '\"\u{1f980}\"', 'told', '{\"traceparent\": \"00-a-b-01\", \"outbox-id\": \"7\",
                 \"event-type\": \"false\", \"mine\": \"\u{e9}\"}')",
    )
    .await;
    assert_eq!(record.payload, "\"\u{1f980}\"".as_bytes());
    assert_eq!(record.header(header::TRACEPARENT), Some("00-a-b-01"));
    assert_eq!(record.header("mine"), Some("\u{e9}"));
    let count_of = |name| record.header_pairs().filter(|(found, _)| *found == name).count();
    assert_eq!((count_of(header::OUTBOX_ID), count_of(header::EVENT_TYPE)), (1, 1));
    assert_eq!(record.header(header::OUTBOX_ID), Some("1"));
}

/// Kafka receives exactly the bytes that Postgres returns. The payloads range from one byte to the size limit. Some
/// contain unusual text, and others contain numbers that an `f64` cannot represent.
#[tokio::test]
async fn payloads_reach_kafka_byte_for_byte_as_postgres_returns_them() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let long = "x".repeat(outbox::MAX_PAYLOAD_BYTES - 100);
    let payloads = [
        "7".to_owned(),
        r#"{"total": 0.30, "minor": 9007199254740993, "max": 9223372036854775807}"#.to_owned(),
        r#"{"n": 12345678901234.56, "less": -1e3, "digits": 3.14159265358979323846264338327950288}"#
            .to_owned(),
        r#"{"note": "\\u0000 typed by hand, \"quoted\", \u2028, tab\t, 🦀é"}"#.to_owned(),
        format!("\"{}\"", "e\u{301}".repeat(10_000)),
        format!("\"{long}\""),
    ];
    let client = database.client().await;
    let insert = "insert into outbox (aggregate_id, topic, payload) values ('a', $1, $2::text::jsonb)";
    for payload in &payloads {
        client.execute(insert, &[&topic, payload]).await.unwrap();
    }
    let stored = client.query("select payload::text from outbox order by id", &[]).await.unwrap();
    drain(&database.url, &kafka).await;
    let records = testkit::read(&topic).await;
    assert_eq!(records.len(), payloads.len());
    for (row, record) in stored.iter().zip(&records) {
        assert!(row.get::<_, &str>(0).as_bytes() == record.payload, "{:.200}", row.get::<_, &str>(0));
    }
    let text = String::from_utf8(records[1].payload.clone()).unwrap();
    assert!(text.contains("0.30") && text.contains("9007199254740993"), "{text}");
}

/// The rows have unusual payloads, headers or aggregate ids. The relay must publish every row that the table accepts,
/// because an undecodable row would block other rows.
#[tokio::test]
async fn rows_with_unusual_column_values_are_published() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let odd = [
        r#"'a', '$topic', 'null', null, '{"n": 12345678901234567890.10, "list": [1, 2], "none": null, "": ""}'"#,
        r#"'ö "quoted"', '$topic', '"text"', '', '{}'"#,
        r#"'a', '$topic', '1e1000', 'x', '{"n": {"deep": true}}'"#,
        r#"'a', '$topic', '{"type": {"not": "a text"}}', null, '{}'"#,
        r#"'a', '$topic', '{"type": null}', null, '{}'"#,
        r#"'', '$topic', '1', null, '[1]'"#,
    ];
    for values in odd {
        let insert = format!(
            "insert into outbox (aggregate_id, topic, payload, event_type, headers) values ({})",
            values.replace("$topic", &topic)
        );
        database.client().await.batch_execute(&insert).await.unwrap();
    }
    drain(&database.url, &kafka).await;
    let records = testkit::read(&topic).await;
    assert_eq!(records.len(), odd.len());
    let first = records.iter().find(|record| record.header(header::OUTBOX_ID) == Some("1")).unwrap();
    let headers = ["n", "list", "none"].map(|name| first.header(name));
    assert_eq!(headers, [Some("12345678901234567890.10"), Some("[1,2]"), None]);
}

/// A plain `INSERT` can store an invalid topic name. Such a row is parked (set aside for an operator) at once. It does
/// not get the grace period that applies to an unknown topic.
#[tokio::test]
async fn row_with_an_invalid_topic_name_is_parked_without_blocking_other_aggregates() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let rows = format!(
        "insert into outbox (aggregate_id, topic, payload) values
             ('a', 'not a topic', '1'), ('a', '{topic}', '2'), ('b', '{topic}', '3')"
    );
    database.client().await.batch_execute(&rows).await.unwrap();
    drain(&database.url, &kafka).await;
    let records = testkit::read(&topic).await;
    let payloads: Vec<&[u8]> = records.iter().map(|record| record.payload.as_slice()).collect();
    assert_eq!(payloads, [b"3"]);
    let parked =
        "select count(*) from outbox where parked_at is not null and last_error like '%invalid topic name%'";
    assert_eq!(database.number(parked).await, 1);
}
