//! Debezium's outbox router and `bridge --debezium` produce the same records from the same writes.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use crate::{
    bridged::Bridged,
    connect::{Connect, connector_properties, create_slots},
};

/// A connector, and the table that it reads.
struct Case {
    name: &'static str,
    payload_type: &'static str,
    /// Further options. `@` stands for `transforms.outbox.`.
    options: &'static str,
}

const JSON: &str = "
    key.converter=org.apache.kafka.connect.json.JsonConverter
    key.converter.schemas.enable=false
    value.converter=org.apache.kafka.connect.json.JsonConverter
    value.converter.schemas.enable=false";

/// The cases whose names start with `json` also have the options in [`JSON`].
const CASES: [Case; 8] = [
    Case { name: "string", payload_type: "jsonb", options: "" },
    Case {
        name: "string_custom",
        payload_type: "text",
        options: r"
            @table.field.event.id=Seq
            @table.field.event.key=tenant
            @route.by.field=type
            @route.topic.regex=PREFIX\\.(?<kind>[a-z]+)-(\\d+)
            @route.topic.replacement=PREFIX.$2.${kind}
            @route.tombstone.on.empty.payload=true
            @table.field.additional.missing=ignore
            @table.fields.additional.placement=type:header:event-type,Seq:header:seq,flag:header,blob:header,\
                meta:header, at:header,at3:header,zoned:header,zoned3:header,absent:header",
    },
    Case {
        name: "json",
        payload_type: "jsonb",
        options: "@table.fields.additional.placement=type:header:eventType",
    },
    Case {
        name: "json_headers",
        payload_type: "bytea",
        options: "
            header.converter=org.apache.kafka.connect.json.JsonConverter
            header.converter.schemas.enable=false
            @table.field.event.key=tenant
            @route.tombstone.on.empty.payload=true
            @table.fields.additional.placement=type:header,Seq:header,at:header",
    },
    Case { name: "json_expanded", payload_type: "jsonb", options: "@table.expand.json.payload=true" },
    Case {
        name: "json_expanded_nulls",
        payload_type: "json",
        options: "
            @table.expand.json.payload=true
            @table.json.payload.null.behavior=optional_bytes
            @route.tombstone.on.empty.payload=true",
    },
    Case {
        name: "binary",
        payload_type: "bytea",
        options: "value.converter=io.debezium.converters.BinaryDataConverter",
    },
    Case {
        name: "binary_tombstones",
        payload_type: "bytea",
        options: "
            value.converter=io.debezium.converters.BinaryDataConverter
            header.converter=org.apache.kafka.connect.storage.StringConverter
            @route.tombstone.on.empty.payload=true
            @table.fields.additional.placement=Seq:header,flag:header,meta:header",
    },
];

const ROWS: usize = 60;

impl Case {
    fn properties(&self, prefix: &str) -> String {
        let converters = if self.name.starts_with("json") { JSON } else { "" };
        let routing = format!("@route.topic.replacement=PREFIX.{}.${{routedByValue}}", self.name);
        let options = [&routing, converters, self.options].join("\n");
        connector_properties(self.name, &format!("t_{}", self.name))
            + &options.replace('@', "transforms.outbox.").replace("PREFIX", prefix)
    }

    fn create_table(&self) -> String {
        format!(
            r#"create table t_{} (
                   id uuid primary key, aggregatetype varchar(255), aggregateid varchar(255), type varchar(255),
                   payload {}, "Seq" bigint, tenant integer, flag boolean, blob bytea, meta jsonb,
                   at timestamp, at3 timestamp(3), zoned timestamptz, zoned3 timestamptz(3));"#,
            self.name, self.payload_type
        )
    }

    /// Inserts [`ROWS`] rows, and deletes half of them in the same transaction.
    fn write(&self, prefix: &str) -> String {
        let documents = r#"'{"b":  1, "aa": [1, 2], "nested": {"none": null, "on": true}, "price": 1.5}',
                           '{"text": "Größe ☕ 😀 \"q\" \\u0041 \n \u001f </>: ,"}',
                           '{}', '"scalar"', '17', '[1, 2]', '[]', null"#;
        let payloads = match self.payload_type {
            "bytea" => format!(r"array['\x00ff80'::bytea, '', null, '{}']", "long ".repeat(30)),
            "text" => format!(r"array[{documents}, '', E' \t', 'not JSON']"),
            json => format!("array[{documents}]::{json}[]"),
        };
        format!(
            r#"insert into t_{name}
               select gen_random_uuid(), (array['Order', 'line-item'])[n % 2 + 1],
                      (array['a', 'é"\', '😀', chr(31), ' '])[n % 5 + 1] || n % 11,
                      '{prefix}.' || (array['made-1', 'paid-22', 'Unmatched'])[n % 3 + 1],
                      payloads[n % cardinality(payloads) + 1], n, n % 13 - 3, nullif(n % 3, 0) = 1, '\x00fe',
                      '{{"a":[1]}}', at, at, at, at
                 from generate_series(1, {ROWS}) n, cast({payloads} as {kind}[]) payloads,
                      lateral (select timestamp '2020-01-02 03:04:05' + n % 4 * interval '0.123450 s' as at) times;
               delete from t_{name} where "Seq" % 2 = 0;"#,
            name = self.name,
            kind = self.payload_type,
        )
    }
}

/// Reads the topics whose names start with `prefix`, with a Python Kafka client that is independent of Brew.
async fn read(prefix: &str) -> Vec<Json> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/debezium/read_topics.py");
    let python = std::env::var("PYTHON").expect("PYTHON: run this test with `make test-debezium`");
    let run = testkit::run_to_end(&python, &[script, &testkit::kafka().brokers, prefix], &[]).await;
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    String::from_utf8(run.stdout).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
async fn bridge_and_debezium_send_the_same_records_with_every_supported_converter_and_option() {
    let fixture = Bridged::new(&CASES.map(|case| case.create_table()).concat()).await;
    let (prefix, folder) = (format!("{}.same", fixture.topic), tempfile::tempdir().unwrap());
    let files = CASES.map(|case| folder.path().join(case.name));
    for (number, (case, file)) in CASES.iter().zip(&files).enumerate() {
        std::fs::write(file, case.properties(&prefix)).unwrap();
        // Pass half of the configurations to Brew as properties files, and the other half in the JSON format of Kafka
        // Connect's REST API.
        let config = java_properties::read(case.properties(&prefix).as_bytes()).unwrap();
        std::fs::write(file.with_extension("json"), json!({"name": case.name, "config": config}).to_string())
            .unwrap();
        let given = if number % 2 == 0 { file.clone() } else { file.with_extension("json") };
        fixture.run(&format!("bridge --debezium {}", given.display())).await.unwrap();
    }
    create_slots(&fixture.database, &CASES.map(|case| case.name)).await;
    for case in CASES {
        fixture.execute(&case.write(&prefix)).await;
    }

    let connect = Connect::start(&fixture.database, &files, "");
    let all = async || (read(&prefix).await.len() >= CASES.len() * ROWS).then_some(());
    testkit::until("Debezium's records", all).await;
    drop(connect);
    fixture.run("--exit-when-drained").await.unwrap();

    // Group each publisher's records by topic and partition, which keeps their order.
    let (mut from_debezium, mut from_brew) =
        (BTreeMap::<_, Vec<Json>>::new(), BTreeMap::<_, Vec<Json>>::new());
    for record in read(&prefix).await {
        let publisher =
            if record["headers"]["outbox-id"].is_null() { &mut from_debezium } else { &mut from_brew };
        publisher.entry(format!("{} {}", record["topic"], record["partition"])).or_default().push(record);
    }
    let counts = |all: &BTreeMap<String, Vec<Json>>| {
        all.iter().map(|(at, records)| (at.clone(), records.len())).collect::<Vec<_>>()
    };
    assert_eq!(counts(&from_brew), counts(&from_debezium));
    assert_eq!(from_brew.values().flatten().count(), CASES.len() * ROWS);
    for (mut brew, mut debezium) in
        from_brew.into_values().flatten().zip(from_debezium.into_values().flatten())
    {
        debezium["headers"].as_object_mut().unwrap().retain(|name, _| !name.starts_with("__debezium."));
        let is_brews_own = |name: &str| {
            name.starts_with("outbox-")
                || ["aggregate-id", "event-id", "event-type", "content-type"].contains(&name)
        };
        let headers = brew["headers"].as_object_mut().unwrap();
        headers.retain(|name, _| !is_brews_own(name) || debezium["headers"].get(name).is_some());
        assert_eq!(brew, debezium);
    }
}
