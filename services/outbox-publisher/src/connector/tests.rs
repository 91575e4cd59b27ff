//! Compares connector mode's records with the records that the real Debezium sent for the same rows.
//! `tests/debezium/recording.rs` writes the file of records, and describes its format.

use std::borrow::Cow;

use outbox::connector::{EventPosition, SourceRow, Table};
use relay::connector::{Data, Router};
use serde_json::{Value as Json, json};
use time::OffsetDateTime;

use super::Source;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/debezium/records.jsonl");

#[test]
fn rows_map_to_the_records_that_debezium_sent() {
    let recording = std::fs::read_to_string(FILE).unwrap();
    let lines: Vec<Json> = recording.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(!lines.is_empty());

    for case in lines.chunk_by(|_, next| next.get("config").is_none()) {
        let (connector, rows) = case.split_first().unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), connector["config"].to_string()).unwrap();
        let source = Source::read(file.path()).unwrap();
        let table: Table = serde_json::from_value(connector["table"].clone()).unwrap();
        source.router.check(&table).unwrap();

        assert!(!rows.is_empty(), "{} has no rows", table.name);
        for row in rows {
            let values = &row["values"];
            assert_eq!(map_row(&source, &table, values), row["record"], "{}: {values}", table.name);
        }
    }
}

#[test]
fn quoted_properties_are_named_as_the_cause() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let class = "connector.class=\"io.debezium.connector.postgresql.PostgresConnector\"";
    std::fs::write(&file, format!("{class}\ntransforms='outbox'\ndatabase.password=\"hunter2\"")).unwrap();

    let error = Source::read(file.path()).unwrap_err().to_string();

    assert!(error.contains("remove them from connector.class, transforms ("), "{error}");
}

/// Returns Brew's record in the form of the file. Leaves out the two differences that docs/outbox/replace-debezium.md
/// lists for these rows: the header `event-id`, and the commit time as the default timestamp.
fn map_row(source: &Source, table: &Table, values: &Json) -> Json {
    let row = SourceRow {
        table: Cow::Borrowed(table),
        values: values.as_array().unwrap().iter().map(|value| value.as_str().map(Cow::Borrowed)).collect(),
        position: EventPosition::default(),
        committed_at: OffsetDateTime::UNIX_EPOCH,
    };
    let mut record = source.router.route(&row).record.unwrap();

    assert_eq!(record.headers.pop().unwrap().name, events::header::EVENT_ID);
    let headers: Vec<(String, Option<String>)> =
        record.headers.into_iter().map(|header| (header.name, header.value.map(text))).collect();
    let timestamp = (record.timestamp_ms != 0).then_some(record.timestamp_ms);
    json!({
        "topic": record.topic, "key": record.key.map(text), "value": record.value.map(text), "headers": headers,
        "timestamp": timestamp,
    })
}

/// Decodes UTF-8, and writes each invalid byte as `\xNN`, as `read_topics.py` does.
fn text(Data(bytes): Data) -> String {
    let mut decoded = String::new();
    for chunk in bytes.utf8_chunks() {
        decoded.push_str(chunk.valid());
        decoded.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    decoded
}
