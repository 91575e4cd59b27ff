//! Debezium's outbox router, `bridge --debezium` and connector mode produce the same records from the same writes.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use crate::{
    bridged::Bridged,
    cases::{CASES, CONNECTOR_CASES, Case, ROWS},
    connect::{Connect, create_slots},
    generated,
};

/// Reads the topics whose names start with `prefix`, with a Python Kafka client that is independent of Brew.
pub(crate) async fn read(prefix: &str) -> Vec<Json> {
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
    for mut record in read(&prefix).await {
        // A bridge has its own timestamps and order of headers.
        record.as_object_mut().unwrap().retain(|name, _| name != "timestamp" && name != "header_list");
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

/// Each case has three slots: for Debezium, for Brew, and for a paused Brew that spills every event.
#[tokio::test]
async fn streamed_and_spilled_records_equal_debeziums_for_every_supported_option_and_for_generated_rows() {
    let cases: Vec<&Case> = CASES.iter().chain(&CONNECTOR_CASES).collect();
    let tables =
        cases.iter().map(|case| case.create_table()).chain(CONNECTOR_CASES.map(|case| case.add_defaults()));
    let mut fixture = Bridged::new(&tables.collect::<String>()).await;
    let prefix = format!("{}.same", fixture.topic);
    let folder = tempfile::tempdir().unwrap();
    let file = |case: &Case, way: &str| folder.path().join(format!("{way}_{}", case.name));
    for case in &cases {
        for way in ["debezium", "streamed", "spilled"] {
            let slot = format!("{way}_{}", case.name);
            std::fs::write(file(case, way), format!("{}\nslot.name={slot}", case.properties(&prefix)))
                .unwrap();
            create_slots(&fixture.database, &[&slot]).await;
        }
    }
    let mut rng = generated::seeded_rng();
    let mut events = 0;
    for case in &cases {
        fixture.execute(&case.write(&prefix)).await;
        events += ROWS + generated::write(&fixture, case, &prefix, &mut rng).await;
    }
    let files: Vec<_> = cases.iter().map(|case| file(case, "debezium")).collect();
    let connect = Connect::start(&fixture.database, &files, "");
    testkit::until("Debezium's records", async || (read(&prefix).await.len() >= events).then_some(())).await;
    drop(connect);

    for case in &cases {
        for way in ["streamed", "spilled"] {
            fixture.url = format!("{}?schema={way}_{}", fixture.database.url, case.name);
            let drain = format!("--exit-when-drained --debezium {}", file(case, way).display());
            if way == "spilled" {
                let decider = database::Decider { who: "a test", why: "to spill" };
                fixture.run("migrate").await.unwrap();
                outbox::admin::pause(&mut fixture.outbox().await, true, decider).await.unwrap();
                fixture.run(&drain).await.unwrap();
                outbox::admin::pause(&mut fixture.outbox().await, false, decider).await.unwrap();
            }
            fixture.run(&drain).await.unwrap();
            assert_eq!(
                outbox::admin::status(&fixture.outbox().await).await.unwrap().total > 0,
                way == "spilled",
                "{}",
                case.name
            );
        }
    }

    let mut copies = BTreeMap::<String, Vec<Json>>::new();
    for mut record in read(&prefix).await {
        record["headers"].take();
        let headers = record["header_list"].as_array_mut().unwrap();
        headers.retain(|header| !header[0].as_str().unwrap().starts_with("__debezium."));
        let id = headers[0][1].as_str().unwrap().rsplit(':').next().unwrap().to_owned();
        copies.entry(id).or_default().push(record);
    }
    assert_eq!(copies.len(), events);
    let differences: Vec<String> = copies.into_values().filter_map(difference).collect();
    assert!(differences.is_empty(), "{} of {events} differ:\n{}", differences.len(), differences.join("\n"));
}

/// Compares the three copies of an event. Allows only the differences that docs/outbox/replace-debezium.md lists.
fn difference(mut copies: Vec<Json>) -> Option<String> {
    copies.sort_by_key(|record| record["header_list"].as_array().unwrap().len());
    let [mut debezium, mut brew, spilled] = copies.try_into().unwrap();
    assert_eq!(brew, spilled);
    assert_eq!(brew["header_list"].as_array_mut().unwrap().pop().unwrap()[0], "event-id");
    // The timestamp columns hold times in 2020.
    let has_timestamp_column = debezium["timestamp"].as_i64() < Some(1_600_000_000_000);
    for record in [&mut debezium, &mut brew] {
        if !has_timestamp_column {
            record["timestamp"].take();
        }
        if record["key"].is_null() {
            record["partition"].take();
        }
        if let Some(value) = record["value"].as_str().filter(|value| value.contains(generated::UNEVEN))
            && let Ok(parsed) = serde_json::from_str(value)
        {
            record["value"] = generated::with_sorted_fields(parsed);
        }
    }
    (brew != debezium).then(|| format!("Brew:     {brew}\nDebezium: {debezium}"))
}
