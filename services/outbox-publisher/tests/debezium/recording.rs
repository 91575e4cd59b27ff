//! Checks that `records.jsonl` holds the records that the real Debezium sends for a few fixed rows.
//! `src/connector/tests.rs` reads that file, and so needs no server. After changing a case or the version of Debezium,
//! record the file again with `BREW_UPDATE_EXPECTED=1 make test-debezium`.
//!
//! The file has one line with each connector's configuration and table. One line follows for each row of that table,
//! with the row's values in Postgres's text form and with Debezium's record.

use std::collections::BTreeMap;

use outbox::connector::{Definition, captured_tables};
use serde_json::{Value as Json, json};
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::{
    bridged::Bridged,
    cases::{CASES, CONNECTOR_CASES, Case},
    connect::{Connect, create_slots},
    same_records::read,
};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/debezium/records.jsonl");

const ESCAPES: &str = r#"{"text": "é ☕ 😀 \"q\" \\ / \n \t \b \f \u001f"}"#;

/// Further payloads for the connectors that expand JSON. Debezium leaves the last two as strings.
const EXPANDED: [&str; 5] = [
    r#"{"int": -1, "long": 3000000000, "doubles": [1.0, 1.50, 0.001, 1.5e-7], "large": 1e7}"#,
    r#"{"nested": {"none": null, "on": true}, "empty": [], "gaps": [1, null]}"#,
    r#"{"items": [{"coupon": "X"}, {}]}"#,
    r#"{"mixed": [1, "a"]}"#,
    r#"{"huge": 9223372036854775808}"#,
];

#[tokio::test]
async fn recorded_file_has_the_records_that_debezium_sends() {
    let cases: Vec<&Case> = CASES.iter().chain(&CONNECTOR_CASES).collect();
    let tables =
        cases.iter().map(|case| case.create_table()).chain(CONNECTOR_CASES.map(|case| case.add_defaults()));
    let fixture = Bridged::new(&tables.collect::<String>()).await;
    let client = fixture.database.client().await;
    let prefix = format!("{}.recorded", fixture.topic);
    let folder = tempfile::tempdir().unwrap();

    let mut files = Vec::new();
    let mut events = 0;
    for case in &cases {
        let (slot, file) = (format!("recorded_{}", case.name), folder.path().join(case.name));
        std::fs::write(&file, format!("{}\nslot.name={slot}", case.properties(&prefix))).unwrap();
        files.push(file);
        create_slots(&fixture.database, &[&slot]).await;
        events += insert_rows(&client, case, &prefix, events).await;
    }

    let connect = Connect::start(&fixture.database, &files, "");
    let all = async || Some(read(&prefix).await).filter(|records| records.len() >= events);
    let records = testkit::until("Debezium's records", all).await;
    drop(connect);

    let mut lines = Vec::new();
    for case in &cases {
        lines.push(connector_line(&client, case, &prefix).await);
        let select = format!("select * from t_{} order by id", case.name);
        for message in client.simple_query(&select).await.unwrap() {
            let SimpleQueryMessage::Row(row) = message else { continue };
            let values: Vec<Option<&str>> = (0..row.len()).map(|index| row.get(index)).collect();
            let record = record_of(&records, row.get("Seq").unwrap());
            lines.push(json!({"values": values, "record": record}).to_string());
        }
    }
    let recording = lines.join("\n").replace(&prefix, "shop") + "\n";

    if std::env::var_os("BREW_UPDATE_EXPECTED").is_some() {
        std::fs::write(FILE, &recording).unwrap();
    }
    assert!(std::fs::read_to_string(FILE).unwrap() == recording, "run this test with BREW_UPDATE_EXPECTED=1");
}

/// Returns the number of rows inserted. Each row has a unique number of four digits, in `Seq` and at the end of its id.
/// The third row has a null key, and nulls in the additional columns.
async fn insert_rows(client: &Client, case: &Case, prefix: &str, earlier_rows: usize) -> usize {
    let mut payloads = match case.payload_type {
        "bytea" => vec![Some(r"\x00ff80"), None, Some("")],
        "text" => vec![Some(ESCAPES), None, Some("not JSON"), Some(" \t")],
        _ => vec![Some(ESCAPES), None, Some("[1, 2]")],
    };
    if case.options.contains("table.expand.json.payload") {
        payloads.extend(EXPANDED.map(Some));
    }

    let insert = format!(
        r#"insert into t_{name}
           select lpad(seq::text, 32, '0')::uuid, 'Order', key,
                  '{prefix}.' || (array['Unmatched', 'made-1'])[n % 2 + 1], payload::{kind}, seq,
                  tenant, flag, blob, meta, at, at, at, at
             from unnest($1::text[]) with ordinality as payloads (payload, n)
            cross join lateral (select 1000 + {earlier_rows} + n as seq) numbers
             left join lateral (
                  select (array['a', 'é"\😀'])[n % 2 + 1] as key, n - 2 as tenant, n = 1 as flag,
                         '\x00fe'::bytea as blob, '{{"a":[1]}}'::jsonb as meta,
                         timestamp '2020-01-02 03:04:05' + n % 2 * interval '0.123450 s' as at) optional on n <> 3"#,
        name = case.name,
        kind = case.payload_type,
    );
    client.execute(&insert, &[&payloads]).await.unwrap() as usize
}

async fn connector_line(client: &Client, case: &Case, prefix: &str) -> String {
    let config: BTreeMap<String, String> =
        java_properties::read(case.properties(prefix).as_bytes()).unwrap().into_iter().collect();
    let definition = Definition {
        slot: case.name.to_owned(),
        publication: "dbz_publication".to_owned(),
        predecessor: None,
        table_pattern: format!(r"^public\.t_{}$", case.name),
        required_columns: Vec::new(),
    };
    let table = captured_tables(client, &definition).await.unwrap().remove(0);
    json!({"config": config, "table": table}).to_string()
}

/// Returns the record of the row with this `Seq`, without the parts that differ between runs.
fn record_of(records: &[Json], seq: &str) -> Json {
    let record =
        records.iter().find(|record| record["headers"]["id"].as_str().unwrap().contains(seq)).unwrap();
    let mut headers = record["header_list"].as_array().unwrap().clone();
    headers.retain(|header| !header[0].as_str().unwrap().starts_with("__debezium."));
    // The timestamp columns hold times in January 2020. A later timestamp is the time at which Debezium read the row.
    let timestamp = record["timestamp"].as_i64().filter(|millis| *millis < 1_600_000_000_000);
    json!({
        "topic": record["topic"], "key": record["key"], "value": record["value"], "headers": headers,
        "timestamp": timestamp,
    })
}
