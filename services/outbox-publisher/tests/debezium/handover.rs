//! Hands a table over from a running Debezium to Brew and back, by the steps in the manual.

use std::collections::BTreeSet;

use testkit::until;
use tokio_postgres::error::SqlState;
use tokio_util::sync::CancellationToken;

use crate::{
    bridged::{Bridged, DEBEZIUM_TABLE},
    common::pending_rows,
    connect::{Connect, connector_properties, create_slots},
};

/// Writers keep inserting events during both handovers.
#[tokio::test]
async fn no_event_is_lost_or_reordered_in_a_handover_from_debezium_to_brew_and_back() {
    let (fixture, stop) = (Bridged::new(DEBEZIUM_TABLE).await, CancellationToken::new());
    let file = tempfile::NamedTempFile::new().unwrap();
    let routing = "transforms.outbox.route.topic.replacement=${routedByValue}";
    std::fs::write(&file, connector_properties("handover", "outbox") + routing).unwrap();
    let start_debezium =
        || Connect::start(&fixture.database, &[file.path().into()], "offset.flush.interval.ms=500");
    let bridge = format!("bridge --debezium {}", file.path().display());
    let application = fixture.database.client().await;
    let is_true =
        async |sql: &str| application.query_one(sql, &[]).await.unwrap().get::<_, bool>(0).then_some(());

    // Start a publisher before the handover. The `bridge` command will pause the outbox, and only that pause keeps Brew
    // from overtaking the connector.
    fixture.run("migrate").await.unwrap();
    let (_publisher, mut outbox) = (fixture.start(""), fixture.outbox().await);
    create_slots(&fixture.database, &["handover"]).await;
    let hand_over = async {
        // The connector needs seconds to start, so it still has a backlog when `bridge` creates its trigger. The
        // handover must cope with that backlog.
        fixture.until_written(50).await;
        let debezium = start_debezium();
        let steps = fixture.run(&bridge).await.unwrap();
        let queries: Vec<&str> =
            steps.lines().map(str::trim).filter(|line| line.starts_with("select")).collect();
        until("the slot to pass the trigger's commit", async || is_true(queries[0]).await).await;
        drop(debezium);
        let decider = database::Decider { who: "a test", why: "handover" };
        assert!(outbox::admin::pause(&mut outbox, false, decider).await.unwrap());
        until("the slot to be dropped", async || application.batch_execute(queries[1]).await.ok()).await;
        fixture.until_written(200).await;

        // Hand the table back to Debezium.
        create_slots(&fixture.database, &["handover"]).await;
        fixture.until_written(50).await;
        fixture.run(&format!("{bridge} --remove")).await.unwrap();
        until("Brew to drain", async || (pending_rows(&outbox).await == 0).then_some(())).await;
        let debezium = start_debezium();
        fixture.until_written(200).await;
        stop.cancel();
        debezium
    };
    let ((), _debezium) = tokio::join!(fixture.write_until(&stop), hand_over);

    let written = fixture.database.number("select count(*) from versions").await as usize;
    let records = until("every event", async || {
        let records = testkit::read(&fixture.topic).await;
        let events: BTreeSet<_> = records.iter().map(|record| record.header("id")).collect();
        (events.len() >= written).then_some(records)
    })
    .await;
    fixture.assert_complete_and_ordered(&records).await;
    let from_brew = records.iter().filter(|record| record.outbox_id().is_some()).count();
    assert!(records.len() > written, "the overlap must have produced duplicates");
    assert!((200..written).contains(&from_brew), "{from_brew} of {written} events came from Brew");
}

#[tokio::test]
async fn connector_mode_takes_the_slot_only_after_debezium_has_stopped_and_hands_it_back() {
    let fixture = Bridged::new(DEBEZIUM_TABLE).await;
    let stop = CancellationToken::new();
    let file = tempfile::NamedTempFile::new().unwrap();
    let routing = "transforms.outbox.route.topic.replacement=${routedByValue}";
    std::fs::write(&file, connector_properties("takeover", "outbox") + routing).unwrap();
    create_slots(&fixture.database, &["takeover"]).await;
    let start_debezium =
        || Connect::start(&fixture.database, &[file.path().into()], "offset.flush.interval.ms=500");
    let until_delivered = async || {
        let written = fixture.database.number("select count(*) from versions").await as usize;
        until("the events so far", async || {
            let records = testkit::read(&fixture.topic).await;
            let events: BTreeSet<_> = records.iter().map(|record| record.header("id")).collect();
            (events.len() >= written).then_some(records)
        })
        .await
    };
    let from_brew =
        |records: &[messaging::Received]| records.iter().filter_map(|one| one.header("event-id")).count();
    let hand_over = async {
        let debezium = start_debezium();
        fixture.until_written(50).await;
        until_delivered().await;
        let publisher = fixture.start(&format!("--debezium {}", file.path().display()));
        fixture.until_written(500).await;
        assert_eq!(from_brew(&until_delivered().await), 0);

        drop(debezium);
        fixture.until_written(200).await;
        assert!(from_brew(&until_delivered().await) >= 200);

        crate::common::terminate(publisher).await;
        assert_eq!(pending_rows(&fixture.outbox().await).await, 0);
        let debezium = start_debezium();
        fixture.until_written(200).await;
        stop.cancel();
        debezium
    };
    let ((), _debezium) = tokio::join!(fixture.write_until(&stop), hand_over);
    fixture.assert_complete_and_ordered(&until_delivered().await).await;
}

#[tokio::test]
async fn one_event_completes_the_handover_from_an_idle_decoderbufs_connector() {
    let fixture = Bridged::new(DEBEZIUM_TABLE).await;
    // Recent versions of Postgres load only the plugins in this setting.
    if fixture
        .database
        .number("select count(*) from pg_settings where name = 'output_plugin_libraries'")
        .await
        > 0
    {
        let name = fixture.database.name();
        fixture
            .execute(&format!("alter database {name} set output_plugin_libraries = pgoutput, decoderbufs"))
            .await;
    }
    let client = fixture.database.client().await;
    let create_slot = "select pg_create_logical_replication_slot('idle', 'decoderbufs')";
    if let Err(error) = client.batch_execute(create_slot).await {
        assert_eq!(error.code(), Some(&SqlState::UNDEFINED_FILE), "{error:?}");
        return testkit::not_run("Postgres lacks the plugin decoderbufs");
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    let routing = "transforms.outbox.route.topic.replacement=${routedByValue}";
    std::fs::write(
        &file,
        connector_properties("idle", "outbox").replace("pgoutput", "decoderbufs") + routing,
    )
    .unwrap();
    let deliver = async |payload: &str| {
        fixture
            .execute(&format!("insert into outbox values (default, 'TOPIC', 'a', 'made', '{payload}')"))
            .await;
        until("the event", async || {
            testkit::read(&fixture.topic)
                .await
                .into_iter()
                .find(|record| record.payload == payload.as_bytes())
        })
        .await
    };
    let log = tempfile::NamedTempFile::new().unwrap();
    let until_logged = async |text: &str| {
        until(text, async || std::fs::read_to_string(&log).ok().filter(|all| all.contains(text))).await
    };

    let debezium = Connect::start(&fixture.database, &[file.path().into()], "offset.flush.interval.ms=500");
    deliver("1").await;
    let arguments = format!("--debezium {}", file.path().display());
    let dry_run = fixture.run(&format!("{arguments} --dry-run")).await.unwrap();

    let script = format!("unset RUST_LOG; exec \"$0\" {arguments} >{} 2>&1", log.path().display());
    let brokers = testkit::kafka().brokers;
    let settings = [("DATABASE_URL", fixture.url.as_str()), ("KAFKA_BROKERS", &brokers)];
    let _publisher = testkit::Service::start("sh", &["-c", &script, crate::common::PROGRAM], &settings);
    until_logged("keep the connector running").await;
    deliver("2").await;
    until_logged("Brew's slot is ready").await;
    drop(debezium);

    assert!(deliver("3").await.header("event-id").is_some());
    let logged = until_logged("streaming").await;
    assert!(!logged.contains("ERROR"), "{logged}");
    assert!(dry_run.contains("1 of the connector's records"), "{dry_run}");
}
