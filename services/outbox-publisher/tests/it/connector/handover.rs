//! What Brew checks and reports before it takes a connector's slot.

use messaging::{Headers, Record};
use testkit::{http_get, run_to_end, until};

use crate::{captured::Captured, common::PROGRAM};

const BREW_SCHEMAS: &str = "select count(*) from pg_namespace where nspname ~ '^brew'";

#[tokio::test]
async fn dry_run_prints_samples_and_warnings_and_changes_nothing() {
    let fixture = Captured::new("").await;
    fixture.insert(1, &["a"]).await;
    let options = [
        "heartbeat.action.query",
        "internal.key.converter",
        "schema.history.internal.kafka.topic",
        "decimal.handling.mode",
        "table.whitelist",
        "transforms.outbox.table.field.event.payload.id",
    ];
    fixture.configure(&format!("{}=x\nslot.drop.on.stop=true", options.join("=x\n")));
    for command in ["--dry-run", "bridge --dry-run"] {
        let output = fixture.command(command).await.unwrap();
        assert!(
            output.contains(r#""key":"a""#) && options.iter().all(|option| output.contains(option)),
            "{output}"
        );
    }
    let output = fixture.command("--dry-run").await.unwrap();
    for text in
        ["`slot.drop.on.stop` drops", "snapshot may be unfinished", "difference: ", "could be compared"]
    {
        assert!(output.contains(text), "{output}");
    }
    assert_eq!(fixture.database.number(BREW_SCHEMAS).await, 0);
}

#[tokio::test]
async fn connector_that_brew_cannot_replace_is_refused_by_name() {
    let fixture = Captured::new("create publication other for table orders").await;
    fixture.insert(1, &["a b"]).await;
    for (option, named) in [
        ("value.converter=io.confluent.connect.avro.AvroConverter", "AvroConverter"),
        ("transforms=outbox,unwrap", "`transforms`"),
        ("exactly.once.support=required", "exactly.once.support"),
        ("@table.expand.json.payload=${env:EXPAND}", "table.expand.json.payload` has a placeholder"),
        ("@route.topic.replacement=/topic/orders.v1", "every event would be parked"),
        ("@route.by.field=aggregateid", "not a valid topic name"),
        ("@table.field.event.key=absent", "table.field.event.key"),
        ("table.include.list=public.absent", "captures no table"),
        ("publication.name=other", "outbox is not in the publication"),
        ("slot.name=absent", "the slot absent does not exist"),
    ] {
        fixture.configure(option);
        for command in ["--dry-run", ""] {
            let output = fixture.command(command).await.unwrap_err();
            assert!(output.contains(named) && !output.contains("hunter2"), "{option}: {output}");
        }
    }
    fixture.configure("");
    assert!(
        !fixture.publisher(&[("BREW__SOURCES__DEFAULT__DELIVERY", "exactly-once")]).ended().await.success()
    );
    assert_eq!(fixture.database.number(BREW_SCHEMAS).await, 0);
}

#[tokio::test]
async fn connector_file_supplies_the_login_and_the_schema() {
    let fixture = Captured::new("").await;
    let url: database::ConnectionString = fixture.database.url.parse().unwrap();
    let login = ["host", "port", "user", "dbname"]
        .map(|name| format!("database.{name}={}\n", url.get(name).unwrap()));
    fixture.configure(&(login.concat().replace(".host=", ".hostname=") + "database.password=${env:SECRET}"));
    fixture.insert(1, &["a"]).await;
    let arguments = [
        "-u",
        "DATABASE_URL",
        PROGRAM,
        "--exit-when-drained",
        "--debezium",
        fixture.file.path().to_str().unwrap(),
    ];
    let settings =
        [("SECRET", url.get("password").unwrap_or_default()), ("KAFKA_BROKERS", &fixture.kafka.brokers)];
    let run = run_to_end("env", &arguments, &settings).await;
    assert!(run.status.success(), "{run:?}");
    assert_eq!(fixture.records().await.len(), 1);
    assert_eq!(
        fixture
            .database
            .number(&format!("select count(*) from brew_{}.outbox", fixture.database.name()))
            .await,
        0
    );
}

/// Brew only looks at the position of the connector's slot, so the test advances that slot in place of decoderbufs.
#[tokio::test]
async fn brew_makes_its_own_slot_and_waits_for_a_connector_with_another_plugin() {
    let fixture = Captured::new("").await;
    fixture.configure("plugin.name=decoderbufs");
    fixture.insert(1, &["a"]).await;
    let admin = testkit::free_address();
    let publisher = fixture.publisher(&[("BREW__ADMIN__ADDRESS", &admin)]);
    let is_waiting =
        async || http_get(&admin, "/readyz").await.filter(|page| page.contains("keep the connector running"));
    until("Brew's own slot", is_waiting).await;
    fixture.insert(2, &["a"]).await;
    assert_eq!(fixture.records().await, []);
    drop(publisher);
    fixture.execute("select pg_replication_slot_advance(current_database(), pg_current_wal_lsn())").await;
    assert_eq!(fixture.published().await, "a=2");
}

#[tokio::test]
async fn bridge_hands_over_only_when_every_captured_table_is_bridged_and_reports_a_mapping_that_parks_all() {
    let fixture = Captured::new(
        "create table second (like outbox, abandoned_at date); alter table outbox add abandoned_at date",
    )
    .await;
    fixture.insert(1, &["a b"]).await;
    let guess =
        run_to_end(PROGRAM, &["migrate", "--adopt", "--dry-run"], &[("DATABASE_URL", &fixture.database.url)])
            .await;
    assert!(String::from_utf8_lossy(&guess.stderr).contains("the guess ignores abandoned_at"), "{guess:?}");

    fixture.configure("table.include.list=public.outbox,public.second\n@route.by.field=aggregateid");
    assert!(fixture.command("bridge").await.unwrap_err().contains("public.outbox, public.second"));
    assert!(
        fixture
            .command("bridge --table outbox --dry-run")
            .await
            .unwrap_err()
            .contains("parks every sampled row")
    );
    let first = fixture.command("bridge --table outbox").await.unwrap();
    assert!(first.contains("parks every sampled row") && first.contains("public.second"), "{first}");
    assert!(!first.contains("Stop the connector"), "{first}");
    assert!(fixture.command("bridge --table second").await.unwrap().contains("Stop the connector"));
}

#[tokio::test]
async fn dry_run_fails_until_the_login_could_take_over() {
    let mut fixture = Captured::new("").await;
    let name = fixture.database.name().to_owned();
    fixture
        .execute(&format!(
            "create role {name} login replication password 'p'; grant select on outbox to {name}"
        ))
        .await;
    fixture.insert(1, &["a"]).await;
    fixture.application.url = format!("postgres://{name}:p@{}", fixture.url.split_once('@').unwrap().1);
    assert_refused(&fixture, "grant create on database").await;

    fixture.execute(&format!("grant create on database {name} to {name}")).await;
    fixture.configure("plugin.name=decoderbufs");
    assert_refused(&fixture, "only the owner of public.outbox").await;

    fixture.configure("");
    fixture.command("--dry-run").await.unwrap();
    assert_eq!(fixture.published().await, "a=1");
}

#[tokio::test]
async fn dry_run_refuses_a_schema_that_is_in_use() {
    let fixture = Captured::new("create schema brew; create table brew.outbox ()").await;
    assert_refused(&fixture, "already has a table outbox").await;

    fixture.execute("drop table brew.outbox").await;
    fixture.command("migrate").await.unwrap();
    fixture
        .execute("insert into brew.outbox (aggregate_id, topic, payload) values ('a', 'TOPIC', '{}')")
        .await;
    assert_refused(&fixture, "already has other writers").await;
}

#[tokio::test]
async fn dry_run_needs_kafka() {
    let fixture = Captured::new("").await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let brokers = silent.local_addr().unwrap().to_string();
    let settings = [
        ("DATABASE_URL", fixture.url.as_str()),
        ("KAFKA_BROKERS", &brokers),
        ("BREW__RELAY__CONNECT_TIMEOUT_MS", "2000"),
    ];
    let run =
        run_to_end(PROGRAM, &["--dry-run", "--debezium", fixture.file.path().to_str().unwrap()], &settings)
            .await;
    assert!(
        !run.status.success() && String::from_utf8_lossy(&run.stdout).contains("KAFKA_BROKERS"),
        "{run:?}"
    );
}

#[tokio::test]
async fn subscription_to_all_tables_prevents_the_handover() {
    let fixture = Captured::new("create publication everything for all tables").await;
    let name = format!("{}_copy", fixture.database.name());
    fixture.execute(&format!("select pg_create_logical_replication_slot('{name}', 'pgoutput')")).await;
    let subscriber = testkit::database(Vec::new()).await;
    // The server connects to itself. In a container, its own port differs from the one in the URL.
    let port = subscriber.number("select current_setting('port')::bigint").await;
    let subscribe = format!(
        "create subscription {name} connection '{}?port={port}' publication everything with (connect = false);
         alter subscription {name} enable",
        fixture.database.url
    );
    subscriber.execute(&subscribe).await;
    fixture
        .until_true(&format!("(select active from pg_replication_slots where slot_name = '{name}')"))
        .await;

    let results = [fixture.command("--dry-run").await, fixture.command("--exit-when-drained").await];
    subscriber.execute(&format!("drop subscription {name}")).await;
    for result in results {
        assert!(result.unwrap_err().contains("would stop the subscription"));
    }
    assert_eq!(fixture.database.number(BREW_SCHEMAS).await, 0);
}

#[tokio::test]
async fn slot_name_can_start_with_a_digit_and_have_the_maximum_length() {
    let fixture = Captured::new("").await;
    let slot = format!("1{:_<62}", fixture.database.name());
    fixture.execute(&format!("select pg_copy_logical_replication_slot(current_database(), '{slot}')")).await;
    fixture.configure(&format!("slot.name={slot}"));
    fixture.insert(1, &["a"]).await;
    fixture.command("--dry-run").await.unwrap();
    assert_eq!(fixture.published().await, "a=1");

    fixture.configure("");
    assert_refused(&fixture, "belongs to the slot 1").await;
}

#[tokio::test]
async fn doctor_accepts_debeziums_default_publication() {
    let fixture = Captured::new("").await;
    fixture.command("--exit-when-drained").await.unwrap();
    let report = fixture.command("doctor").await.unwrap();
    assert!(!report.contains("upkeep.enabled"), "{report}");
}

#[tokio::test]
async fn dry_run_compares_its_records_with_those_in_the_topic() {
    let fixture = Captured::new("").await;
    let id = uuid::Uuid::from_u128(1).to_string();
    let key = br#"{"schema":{"type":"string","optional":false},"payload":"a"}"#;
    let from_debezium = Record::new(&fixture.topic, key, b"{}", Headers::default().with("id", &id));
    let headers = Headers::default().with("id", &id).with("event-id", &id);
    let from_brew = Record { payload: br#""{}""#, headers, ..from_debezium.clone() };
    testkit::send(&fixture.kafka, vec![from_debezium, from_brew]).await;
    let json = "org.apache.kafka.connect.json.JsonConverter";
    let configure = |option: &str| {
        fixture.configure(&format!("@route.topic.replacement=TOPIC$1\nkey.converter={json}\n{option}"));
    };

    // The table is empty, as it is if the application deletes each row at once.
    configure("key.converter.schemas.enable=false");
    assert_refused(&fixture, "its key is JSON with a schema, but Brew would send a quoted").await;
    configure(&format!("value.converter={json}"));
    assert_refused(&fixture, "its value is plain").await;

    fixture.execute(&format!("insert into outbox values ('{id}', '', 'a', 'made', '{{}}')")).await;
    configure("@table.field.event.key=type");
    assert!(fixture.command("doctor").await.unwrap_err().contains(r#""payload":"made""#));
    configure("");
    assert!(fixture.command("--dry-run").await.unwrap().contains("1 of the connector's records"));
}

async fn assert_refused(fixture: &Captured, reason: &str) {
    let output = fixture.command("--dry-run").await.unwrap_err();
    assert!(output.contains(reason) && !output.contains("to switch"), "{output}");
}
