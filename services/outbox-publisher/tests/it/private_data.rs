//! A publisher's log, spans, metrics and readiness quote no event. Only the parked row or the timer does.

use testkit::{MARKER, Observer, Service, TRACEPARENT, until};

use crate::{
    bridged::{Bridged, DEBEZIUM_TABLE},
    captured::Captured,
    common::PROGRAM,
};

fn start(observer: &Observer, fixture: &Bridged, arguments: &[&str]) -> Service {
    let brokers = testkit::kafka().brokers;
    observer.start(PROGRAM, arguments, &[("DATABASE_URL", &fixture.url), ("KAFKA_BROKERS", &brokers)])
}

async fn parked_reason(fixture: &Bridged) -> String {
    let client = fixture.outbox().await;
    until("a parked row", async || outbox::admin::parked(&client, 0, 9).await.unwrap().pop()).await.reason
}

#[tokio::test]
async fn failures_of_a_bridge_a_timer_and_a_mark_are_reported_without_the_rows_values() {
    let fixture = Bridged::new(DEBEZIUM_TABLE).await;
    let bridge = "bridge --table outbox --key aggregateid --topic aggregatetype --payload payload --id id";
    fixture.run(&format!("{bridge} --type \"(payload ->> 'size')::integer\"")).await.unwrap();
    let headers = format!(r#"{{"traceparent": "{TRACEPARENT}", "customer": "{MARKER}"}}"#);
    let events = format!(
        r#"create function refuse() returns trigger language plpgsql as $$
           begin
               raise warning 'checking %', new.payload;
               raise 'no milk for %', new.payload;
           end $$;
           create trigger refuse after insert on brew.outbox
              for each row when (new.aggregate_id = 'timer') execute function refuse();
           alter table brew.outbox add constraint stays_pending
              check (published_at is null or aggregate_id <> 'unmarked');

           select brew.outbox_append('sent', 'TOPIC', '"{MARKER}"', 'made', '{headers}');
           select brew.outbox_schedule('timer', now(), 'timer', 'TOPIC', '"{MARKER}"');
           insert into outbox values (default, 'TOPIC', 'unmapped', 'made', '{{"size": "{MARKER}"}}')"#
    );
    fixture.execute(&events).await;
    let observer = Observer::new().await;
    let publisher = start(&observer, &fixture, &[]);

    assert!(parked_reason(&fixture).await.contains(MARKER));
    let refused = format!("select count(*) from brew.outbox_timers where last_error ~ '{MARKER}'");
    until("the refused timer", async || (fixture.database.number(&refused).await == 1).then_some(())).await;

    fixture.execute(&format!(r#"select brew.outbox_append('unmarked', 'TOPIC', '"{MARKER}"')"#)).await;
    observer.until_logged(&["iteration failed", "stays_pending"]).await;
    observer.until_served("/readyz", "stays_pending").await;

    observer.stop_without_marker(publisher).await;
    assert!(observer.has_spans());
    observer.until_logged(&["SQLSTATE 23514", "stays_pending"]).await;
    observer.until_logged(&["row parked", "event_id", "correct the mapping"]).await;
}

#[tokio::test]
async fn failures_in_connector_mode_are_reported_without_the_rows_values() {
    let fixture = Captured::new("").await;
    fixture.insert(1, &["a"]).await;
    let observer = Observer::new().await;
    let publisher = start(&observer, &fixture, &["--debezium", fixture.file.path().to_str().unwrap()]);
    until("the first record", async || fixture.records().await.pop()).await;

    let unmapped =
        |key| format!(r#"insert into outbox values (default, '{MARKER}', '{key}', '', '"{MARKER}"')"#);
    fixture.execute(&unmapped("b")).await;
    assert!(parked_reason(&fixture).await.contains(MARKER));

    fixture.execute("alter table brew.outbox add constraint no_spill check (aggregate_id <> 'c')").await;
    fixture.execute(&unmapped("c")).await;
    observer.until_logged(&["cannot read the connector's slot", "no_spill"]).await;

    observer.stop_without_marker(publisher).await;
    observer.until_logged(&["SQLSTATE 23514", "no_spill"]).await;
}
