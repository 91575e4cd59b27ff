//! Tests of the options of `outbox-publisher bridge`, of the input that it rejects, and of how it copies a table's
//! pending rows to Brew's outbox.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::{BRIDGE_POLLED, Bridged, DEBEZIUM_TABLE, POLLED_TABLE, ids};

const BREW_SCHEMAS: &str = "select count(*) from pg_namespace where nspname = 'brew'";

/// A writer keeps inserting rows during both runs.
#[tokio::test]
async fn second_run_of_the_bridge_command_finishes_an_interrupted_copy_of_pending_rows() {
    let backlog = "insert into events (key) select n % 7 from generate_series(1, 40000) n";
    let (fixture, stop) = (Bridged::new(&format!("{POLLED_TABLE}{backlog}")).await, CancellationToken::new());
    let client = fixture.database.client().await;
    let write = async {
        let (writer, mut pace) =
            (fixture.database.client().await, tokio::time::interval(Duration::from_millis(5)));
        writer.batch_execute("set lock_timeout = '2s'").await.unwrap();
        while stop.run_until_cancelled(pace.tick()).await.is_some() {
            writer.batch_execute("insert into events (key) values ('3')").await.unwrap();
        }
    };
    let bridge = async {
        let interrupted = fixture.start(BRIDGE_POLLED);
        let has_copied = async || client.query_one("select from brew.outbox limit 1", &[]).await.ok();
        testkit::until("the first chunk", has_copied).await;
        drop(interrupted);
        fixture.run(BRIDGE_POLLED).await.unwrap();
        stop.cancel();
    };
    tokio::join!(write, bridge);

    let mut records = fixture.drain().await;
    records.sort_by_key(|record| record.key.clone());
    let expected =
        client.query_one("select array_agg(id::bigint order by key, id) from events", &[]).await.unwrap();
    assert!(ids(&records) == expected.get::<_, Vec<i64>>(0), "an event is missing, repeated or out of order");
}

/// Also checks that `--dry-run` and `--sql` change nothing, and that `--remove` removes the bridge.
#[tokio::test]
async fn bridge_can_be_installed_from_its_sql_script() {
    let rows = r#"insert into events (key, body) values ('k', '{"a":1}'), (null, '{}')"#;
    let fixture = Bridged::new(&format!("{POLLED_TABLE}{rows}")).await;
    let samples = fixture.run(&format!("{BRIDGE_POLLED} --dry-run")).await.unwrap();
    assert!(samples.contains(r#""key":"k""#) && samples.contains(r#""value":"{\"a\": 1}""#), "{samples}");
    assert!(samples.contains("the key is null"), "{samples}");
    let script = fixture.run(&format!("{BRIDGE_POLLED} --sql")).await.unwrap();
    assert_eq!(fixture.database.number(BREW_SCHEMAS).await, 0);
    assert_eq!(fixture.database.number("select count(sent_at) from events").await, 0);

    for _ in 0..2 {
        fixture.execute(&script).await;
        fixture.execute("insert into events (key) values ('k')").await;
    }
    fixture.run("bridge --table events --remove").await.unwrap();
    fixture.execute("insert into events (key) values ('k')").await;
    assert_eq!(ids(&fixture.drain().await), [1, 3, 4]);
    assert_eq!(fixture.database.number("select count(*) from events where sent_at is null").await, 1);
    assert_eq!(fixture.database.number("select count(*) from pg_proc where proname ~ '^bridge_'").await, 0);
}

/// Also checks that the failed commands do not create Brew's schema.
#[tokio::test]
async fn bridge_command_reports_which_argument_is_invalid() {
    let fixture = Bridged::new(&format!("{POLLED_TABLE} insert into events (key) values ('k')")).await;
    for (old, new, error) in [
        ("--table events", "--table 'no such'", "--table no such: the database has no such table"),
        ("--key key", "--key kee", "--key: column \"kee\" does not exist"),
        ("--topic topic", "--topic 'topic; drop table events'", "--topic: syntax error"),
        ("--id id", "--headers id", "--headers: cannot cast"),
        ("'sent_at is null'", "sent_at", "--pending: argument of WHERE must be type boolean"),
        ("--order-by id", "--order-by age", "--order-by: column"),
        ("--order-by id", "", "--order-by <SQL>"),
        ("'sent_at = now()'", "'key = key'", "--done must make --pending false"),
        ("--id id", "--source other", "--source must be one of default"),
    ] {
        let output = fixture.run(&BRIDGE_POLLED.replace(old, new)).await.unwrap_err();
        assert!(output.contains(error), "{new}: {output}");
    }
    assert_eq!(fixture.database.number(BREW_SCHEMAS).await, 0);
}

/// This rule applies because Brew's outbox already has an event when the bridge is installed.
#[tokio::test]
async fn bridge_refuses_non_jsonb_payloads_until_an_operator_enables_binary_payloads() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run("migrate").await.unwrap();
    fixture.execute("select brew.outbox_append('k', 'TOPIC', '{}')").await;
    let as_text = BRIDGE_POLLED.replace("body", "body::text");
    assert!(fixture.run(&as_text).await.unwrap_err().contains("brewctl outbox enable-binary"));

    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture.execute("insert into events (key, body) values ('k', null)").await;
    assert_eq!(fixture.drain().await.len(), 1);
    let mut client = fixture.outbox().await;
    assert!(outbox::admin::parked(&client, 0, 1).await.unwrap()[0].reason.contains("enable-binary"));

    outbox::admin::enable_binary(&mut client, database::Decider { who: "a test", why: "upgraded" })
        .await
        .unwrap();
    fixture.run(&as_text).await.unwrap();
    assert_eq!(fixture.drain().await[1].header("outbox-tombstone"), Some("true"));
}

/// Also checks that the values of supported options are escaped in the generated SQL.
#[tokio::test]
async fn bridge_command_rejects_unsupported_debezium_options() {
    const CONNECTOR: &str = r"
        database.password = hunter2
        table.include.list: public\\.outbox
        key.converter = org.apache.kafka.connect.storage.StringConverter
        value.converter = org.apache.kafka.connect.storage.StringConverter
        transforms = o
        transforms.o.type = io.debezium.transforms.outbox.\
            EventRouter
    ";
    let row = "alter table outbox add price numeric; insert into outbox values (default, 'order', 'k', 'made', '{}')";
    let fixture = Bridged::new(&format!("{DEBEZIUM_TABLE}{row}")).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let run = async |option: &str, flags: &str| {
        std::fs::write(&file, format!("{CONNECTOR}{option}")).unwrap();
        fixture.run(&format!("bridge --debezium {} {flags}", file.path().display())).await
    };
    for (option, named) in [
        ("transforms.o.table.fields.additional.placement = type:envelope", "type:envelope"),
        ("transforms.o.table.fields.additional.placement = type:partition", "type:partition"),
        ("transforms.o.table.fields.additional.placement = type:header:event-id", "type:header:event-id"),
        (
            "transforms.o.table.fields.additional.placement = price:header",
            "`price` is a column of type numeric",
        ),
        ("transforms.o.table.field.event.timestamp = at", "table.field.event.timestamp"),
        ("transforms.o.table.field.event.key = id; drop table outbox", "table.field.event.key"),
        ("transforms.o.table.expand.json.payload = true", "table.expand.json.payload"),
        ("transforms.o.route.topic.regex = (?i)order", "route.topic.regex"),
        ("transforms.o.route.topic.replacement = ${other}", "route.topic.replacement"),
        ("transforms = o,unwrap", "`transforms`"),
        ("value.converter = org.apache.kafka.connect.json.JsonConverter", "value.converter.schemas.enable"),
        ("key.converter = io.confluent.connect.avro.AvroConverter", "key.converter"),
        ("producer.override.partitioner.class = Own", "producer.override.partitioner.class"),
        ("table.include.list = .*outbox", "Brew's table brew.outbox"),
        ("database.password = first-half\n  hunter2", "a line that is no option"),
        ("slot.name = ${env:SLOT}", "slot.name"),
        (r"database.password = hunter2\u12", "line 9"),
    ] {
        let output = run(option, "--table outbox").await.unwrap_err();
        assert!(output.contains(named) && !output.contains("hunter2"), "{option}: {output}");
    }
    assert!(run("", "--key id").await.unwrap_err().contains("cannot be used with"));
    assert_eq!(fixture.database.number(BREW_SCHEMAS).await, 0);

    let slot = format!("slot.name = {}", fixture.database.name());
    let create =
        format!("select pg_create_logical_replication_slot('{}', 'pgoutput')", fixture.database.name());
    fixture.execute(&create).await;
    fixture.execute(&run(&slot, "--sql").await.unwrap()).await;
    fixture.execute(&format!("select pg_drop_replication_slot('{}')", fixture.database.name())).await;
    assert_eq!(fixture.database.number("select count(paused_at) from brew.outbox_control").await, 1);

    let header = r"transforms.o.table.fields.additional.placement = type:header:it's {key} $brew$ \\'); --";
    let samples = run(header, "--dry-run").await.unwrap();
    assert!(samples.contains(r#""it's {key} $brew$ \\'); --":"made""#), "{samples}");
    assert!(samples.contains(r#""topic":"outbox.event.order""#), "{samples}");
}

#[tokio::test]
async fn commands_warn_if_the_brew_schema_hides_an_application_table_in_the_search_path() {
    let fixture = Bridged::new(DEBEZIUM_TABLE).await;
    for hides in [false, true] {
        for command in ["migrate", super::BRIDGE_DEBEZIUM_TABLE, "doctor"] {
            let output = fixture.run(command).await.unwrap();
            assert_eq!(
                output.contains("brew.outbox hides public.outbox from the role brew"),
                hides,
                "{output}"
            );
        }
        fixture.execute(&format!("alter database {} reset search_path", fixture.database.name())).await;
    }
}
