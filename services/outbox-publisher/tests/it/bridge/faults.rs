//! A bridge parks each row that it cannot convert to an event. `doctor` reports a bridge that no longer works.

use super::{BRIDGE_POLLED, Bridged, POLLED_TABLE, ids};

/// After the bridge is reinstalled with corrected arguments, the parked rows are published in order.
#[tokio::test]
async fn bridge_parks_rows_that_it_cannot_convert() {
    for mode in [outbox::cdc::Mode::Polling, outbox::cdc::Mode::Cdc] {
        let fixture = Bridged::new(POLLED_TABLE).await;
        fixture.run(&format!("{BRIDGE_POLLED} --type \"1 / (body ->> 'divisor')::integer\"")).await.unwrap();
        let mut client = fixture.outbox().await;
        if mode == outbox::cdc::Mode::Cdc {
            fixture.run("setup-cdc").await.unwrap();
            testkit::set_mode(&mut client, mode).await;
        }
        let publisher = fixture.start("");
        fixture
            .execute(
                r#"insert into events (key, topic, body) values
                   ('k', default, default), ('k', default, '{"divisor": 0}'), ('k', default, default),
                   (null, default, default), ('j', 'no topic', default), ('k', default, default)"#,
            )
            .await;
        let all_parked =
            async || Some(outbox::admin::parked(&client, 0, 9).await.unwrap()).filter(|rows| rows.len() == 3);
        let parked = testkit::until("three parked rows", all_parked).await;
        for (row, cause) in
            parked.iter().zip(["division by zero", "the key is null", "\"no topic\" is not a valid"])
        {
            assert!(
                row.parked && row.reason.contains(cause) && row.reason.contains("public.events"),
                "{row:?}"
            );
        }
        let saved = "select count(*) from brew.outbox where (payload #>> '{}')::jsonb @> '{\"id\": 5, \"key\": \"j\"}'";
        assert_eq!(fixture.database.number(saved).await, 1);
        assert_eq!(ids(&testkit::read(&fixture.topic).await), [1]);

        let corrected = BRIDGE_POLLED
            .replace("--key key --topic topic", r#"--key "coalesce(key, 'none')" --topic "'TOPIC'""#);
        assert!(fixture.run(&corrected).await.unwrap().contains("requeued 3 event(s)"));
        let drained = async || (crate::common::pending_rows(&client).await == 0).then_some(());
        testkit::until("all rows to be published", drained).await;
        let mut records = testkit::read(&fixture.topic).await;
        records.sort_by_key(|record| record.key.clone());
        assert_eq!(ids(&records), [5, 1, 2, 3, 6, 4]);
        crate::common::terminate(publisher).await;
        testkit::set_mode(&mut client, outbox::cdc::Mode::Polling).await;
        fixture.run("setup-cdc --remove").await.unwrap();
    }
}

/// Also checks that reinstalling the bridge loses no event.
#[tokio::test]
async fn doctor_reports_changes_that_break_the_bridge_trigger() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    // Use one session for all inserts, as a connection pool would. The session's cached query plans must not go stale
    // when the table changes.
    let (writer, mut command, mut table) =
        (fixture.database.client().await, BRIDGE_POLLED.to_owned(), "events");
    for (change, problem, (old, new)) in [
        ("alter table events alter key type varchar(9), add extra text", "", ("", "")),
        ("alter table events disable trigger brew_bridge", "its trigger is disabled", ("", "")),
        ("drop trigger brew_bridge on events", "its trigger is missing", ("", "")),
        (
            "alter table events drop body, add data jsonb default '{}'",
            "uses the column body",
            ("body", "data"),
        ),
        ("alter table events rename to journal", "was renamed from public.events", ("events", "journal")),
    ] {
        let insert = |table| format!("insert into {table} (key) values ('k')");
        writer.batch_execute(&insert(table)).await.unwrap();
        fixture.execute(change).await;
        table = if change.contains("journal") { "journal" } else { table };
        writer.batch_execute(&insert(table)).await.unwrap();
        match fixture.run("doctor").await {
            Ok(report) => {
                assert!(problem.is_empty() && report.contains("public.events is active"), "{report}")
            }
            Err(report) => assert!(!problem.is_empty() && report.contains(problem), "{change}: {report}"),
        }
        command = command.replace(old, new);
        fixture.run(&command).await.unwrap();
        fixture.run("doctor").await.unwrap();
    }
    let records = fixture.drain().await;
    assert_eq!(ids(&records), (1..=10).collect::<Vec<_>>());
    assert!(records.iter().all(|record| record.payload == b"{}"));

    // The trigger has also marked the row that was inserted just after the table was renamed.
    assert_eq!(fixture.database.number("select count(*) - count(sent_at) from journal").await, 0);
    fixture.execute("update journal set sent_at = null where id = 10").await;
    assert!(fixture.run(&command).await.unwrap().contains("at least 1 row(s) are still pending"));

    fixture.execute("create table child () inherits (journal)").await;
    assert!(fixture.run("doctor").await.unwrap_err().contains("other tables inherit from it"));
    assert!(fixture.run(&command).await.unwrap_err().contains("other tables inherit from it"));
    fixture.execute("drop table child; alter table journal owner to pg_monitor").await;
    assert!(fixture.run("doctor").await.unwrap_err().contains("the table has a new owner"));
    fixture.execute("drop table journal").await;
    assert!(fixture.run("doctor").await.unwrap_err().contains("public.journal is broken"));
    fixture.run("bridge --table public.journal --remove").await.unwrap();
    fixture.run("doctor").await.unwrap();
}

/// A row is inserted and parked while the payload column has another name. The column then gets its old name back. The
/// row must stay parked instead of being sent as a tombstone.
#[tokio::test]
async fn bridge_does_not_mistake_a_renamed_payload_column_for_a_null_payload() {
    let fixture = Bridged::new(POLLED_TABLE).await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    fixture.execute("alter table events rename body to data; insert into events (key) values ('k')").await;
    fixture.execute("alter table events rename data to body").await;
    fixture.run(BRIDGE_POLLED).await.unwrap();
    assert_eq!(fixture.drain().await, []);

    fixture.execute("alter table events rename body to data").await;
    fixture.run(&BRIDGE_POLLED.replace("body", "data")).await.unwrap();
    assert_eq!(fixture.drain().await[0].payload, b"{}");
}
