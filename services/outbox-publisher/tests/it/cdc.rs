//! CDC mode: crashes, lost replication slots, mode switches and `setup-cdc`.

use nix::sys::signal::Signal;
use testkit::run_to_end;

use crate::{
    common::{CRASH_POINTS, PROGRAM, Repeats, Stage, crash_at, switch_modes, terminate},
    support::SLOT,
};

#[tokio::test]
async fn cdc_loses_no_event_if_the_publisher_crashes_at_any_step_of_a_batch() {
    for (point, _) in CRASH_POINTS.into_iter().filter(|(point, _)| *point != "relay-claimed") {
        let repeats = if point == "relay-all-acked" { Repeats::Some } else { Repeats::Any };
        crash_at(&Stage::cdc(testkit::kafka()).await, (point, 2), 2, repeats).await;
    }
}

/// Before a CDC publisher reads the WAL, it always publishes the rows that are already pending in the table. The crash
/// happens during that step.
#[tokio::test]
async fn cdc_loses_no_event_if_the_publisher_crashes_while_sending_the_backlog_at_startup() {
    for point in ["relay-claimed", "relay-all-acked"] {
        let stage = Stage::cdc(testkit::kafka()).await;
        stage.append(1000, 50).await;
        let dead = stage.publisher(&[("FAILPOINTS", &format!("{point}=3*off->return"))]).ended().await;
        assert!(!dead.success(), "{point}");
        stage.append(200, 50).await;
        let publisher = stage.publisher(&[]);
        stage.until_streaming().await;
        stage.append(200, 50).await;
        stage.until_published().await;
        terminate(publisher).await;
        let repeats = stage.assert_delivered().await.repeats;
        assert!((repeats > 0) == (point == "relay-all-acked") || repeats == 0, "{point}: {repeats} repeats");
    }
}

#[tokio::test]
async fn cdc_publisher_sends_no_duplicates_after_a_clean_restart() {
    let stage = Stage::cdc(testkit::kafka()).await;
    for _ in 0..3 {
        stage.append(300, 50).await;
        let publisher = stage.publisher(&[]);
        stage.until_streaming().await;
        stage.append(300, 50).await;
        stage.until_published().await;
        terminate(publisher).await;
    }
    assert_eq!(stage.assert_delivered().await.repeats, 0);
}

/// The test runs twice. In one run, the test itself recreates the dropped slot. In the other, the next publisher
/// recreates it. A new slot cannot deliver the rows that were written before it existed, so the publisher must find
/// those rows in the table.
#[tokio::test]
async fn cdc_loses_no_event_if_the_slot_is_dropped_while_no_publisher_runs() {
    for is_recreated in [false, true] {
        let stage = Stage::cdc(testkit::kafka()).await;
        let publisher = stage.publisher(&[]);
        stage.until_streaming().await;
        stage.append(300, 50).await;
        stage.until_published().await;
        terminate(publisher).await;
        stage.append(300, 50).await;
        let client = stage.database.client().await;
        let drop =
            format!("select pg_drop_replication_slot(slot_name) from pg_replication_slots where {SLOT}");
        client.batch_execute(&drop).await.unwrap();
        if is_recreated {
            client.batch_execute(testkit::CREATE_SLOT).await.unwrap();
        }
        let publisher = stage.publisher(&[]);
        stage.until_published().await;
        stage.append(300, 50).await;
        stage.until_published().await;
        terminate(publisher).await;
        assert_eq!(stage.assert_delivered().await.repeats, 0, "slot recreated: {is_recreated}");
    }
}

#[tokio::test]
async fn cdc_loses_no_event_if_the_slot_is_dropped_while_a_publisher_runs() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    stage.until_streaming().await;
    let client = stage.database.client().await;
    let end_reader =
        format!("select pg_terminate_backend(active_pid, 5000) from pg_replication_slots where {SLOT}");
    let drop = format!(
        "select pg_drop_replication_slot(slot_name) from pg_replication_slots where {SLOT} and not active"
    );
    for _ in 0..3 {
        stage.append(2000, 50).await;
        client.batch_execute(&end_reader).await.unwrap();
        // Ignore an error here. The slot cannot be dropped if the publisher has already reconnected to it, and the test
        // is valid either way.
        client.batch_execute(&drop).await.ok();
        stage.append(300, 50).await;
        stage.until_published().await;
        stage.until_streaming().await;
    }
    terminate(publisher).await;
    stage.assert_delivered().await;
}

/// Other tables write WAL while the outbox is idle. The slot must still advance, so that Postgres can remove that WAL.
#[tokio::test]
async fn cdc_advances_the_slot_of_an_idle_outbox_past_the_wal_that_other_tables_write() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    stage.until_streaming().await;
    let client = stage.database.client().await;
    let write = "create table busy as
                 select repeat(md5(n::text), 30) as text from generate_series(1, 300000) n";
    client.batch_execute(write).await.unwrap();
    let retained_mb = format!(
        "select (pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn) / 1048576)::bigint
           from pg_replication_slots where {SLOT}"
    );
    let released = async || {
        // Run a checkpoint, because it writes the running transactions to the WAL, which lets `restart_lsn` advance.
        client.batch_execute("checkpoint").await.unwrap();
        (stage.number(&retained_mb).await < 64).then_some(())
    };
    testkit::until("the slot to release the WAL", released).await;
    terminate(publisher).await;
    assert!(stage.assert_delivered().await.ids.is_empty(), "a heartbeat must not be published");
}

/// Postgres sends a transaction's rows only after its commit, and the publisher splits a large transaction into several
/// batches. The test kills the publisher as soon as the first rows are marked as published.
#[tokio::test]
async fn cdc_loses_no_event_if_the_publisher_is_killed_partway_through_a_large_transaction() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    stage.until_streaming().await;
    stage.append(20_000, 500).await;
    let part = async || (stage.pending().await < 20_000).then_some(());
    testkit::until("a part to be marked", part).await;
    publisher.signal(Signal::SIGKILL);
    assert!(!publisher.ended().await.success());
    let publisher = stage.publisher(&[]);
    stage.until_published().await;
    terminate(publisher).await;
    stage.assert_delivered().await;
}

/// Events are inserted during each switch.
#[tokio::test]
async fn every_event_is_published_once_and_in_order_across_switches_between_polling_and_cdc() {
    let stage = Stage::polling(testkit::kafka()).await;
    outbox::cdc::setup_stream(&stage.database.client().await).await.unwrap();
    let (events, repeats) = switch_modes(stage, 6).await;
    assert!(events > 1200, "{events}");
    assert_eq!(repeats, 0, "a switch must finish the batches in flight");
}

/// Creating a slot waits for all open transactions to end. Polling continues in the meantime.
#[tokio::test]
async fn polling_continues_while_the_switch_to_cdc_waits_for_an_open_transaction() {
    let stage = Stage::polling(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    stage.append(100, 10).await;
    stage.until_published().await;
    let writer = stage.database.client().await;
    writer.batch_execute("begin; select pg_current_xact_id()").await.unwrap();
    let (mut switching, observer) = (stage.database.client().await, stage.database.client().await);
    outbox::cdc::setup_stream(&switching).await.unwrap();
    let switch = tokio::spawn(async move { testkit::set_mode(&mut switching, outbox::cdc::Mode::Cdc).await });
    let slots = format!("select count(*) from pg_replication_slots where {SLOT}");
    testkit::until("the slot creation to start", async || (stage.number(&slots).await == 1).then_some(()))
        .await;
    for _ in 0..3 {
        stage.append(100, 10).await;
        stage.until_published().await;
    }
    assert!(!switch.is_finished(), "the switch must wait for the open transaction");
    assert_eq!(outbox::cdc::mode(&observer).await.unwrap(), outbox::cdc::Mode::Polling);
    writer.batch_execute("commit").await.unwrap();
    switch.await.unwrap();
    stage.until_streaming().await;
    stage.append(100, 10).await;
    stage.until_published().await;
    terminate(publisher).await;
    assert_eq!(stage.assert_delivered().await.repeats, 0);
}

/// Covers two cases. First, an operator switches back to polling before any publisher has read the slot. The slot must
/// be dropped, because it would retain WAL. Second, a publisher has crashed during a switch and left
/// `outbox_shard.streamed` set. That flag reserves a shard for CDC. It must be cleared, or polling would skip the
/// shard.
#[tokio::test]
async fn publisher_cleans_up_the_cdc_state_after_a_switch_to_polling() {
    let stage = Stage::polling(testkit::kafka()).await;
    testkit::stream(&stage.database).await;
    let slots = format!("select count(*) from pg_replication_slots where {SLOT}");
    assert_eq!(stage.number(&slots).await, 1);
    testkit::set_mode(&mut stage.database.client().await, outbox::cdc::Mode::Polling).await;
    let publisher = stage.publisher(&[]);
    testkit::until("the slot to be dropped", async || (stage.number(&slots).await == 0).then_some(())).await;
    stage.append(100, 10).await;
    stage.until_published().await;

    stage.database.client().await.batch_execute("update outbox_shard set streamed = true").await.unwrap();
    stage.append(100, 10).await;
    stage.until_published().await;
    terminate(publisher).await;
    stage.assert_delivered().await;
}

/// An outbox that was copied from another server stores that server's LSNs, which are ahead of the local WAL.
#[tokio::test]
async fn cdc_ignores_the_stored_lsns_of_an_outbox_that_was_copied_from_another_server() {
    for slot_existed in [false, true] {
        let stage = Stage::polling(testkit::kafka()).await;
        if slot_existed {
            testkit::stream(&stage.database).await;
        }
        let copied = "update outbox_stream set marked_lsn = 'FFFF/0', swept_lsn = 'FFFF/0';
                      update outbox_shard set streamed = true";
        stage.database.client().await.batch_execute(copied).await.unwrap();
        testkit::stream(&stage.database).await;
        let publisher = stage.publisher(&[]);
        for _ in 0..2 {
            stage.append(100, 10).await;
            stage.until_published().await;
            stage.until_streaming().await;
        }
        terminate(publisher).await;
        stage.assert_delivered().await;
    }
}

/// With `--exit-when-drained`, the publisher of a paused outbox exits although rows are pending. After the outbox is
/// resumed, the next run publishes those rows.
#[tokio::test]
async fn exit_when_drained_flag_stops_a_cdc_publisher_if_the_outbox_is_paused() {
    let stage = Stage::cdc(testkit::kafka()).await;
    stage.append(100, 10).await;
    let mut client = stage.database.client().await;
    let ada = database::Decider { who: "ada", why: "maintenance" };
    outbox::admin::pause(&mut client, true, ada).await.unwrap();
    stage.drain().await;
    assert_eq!(stage.pending().await, 100);
    outbox::admin::pause(&mut client, false, ada).await.unwrap();
    stage.drain().await;
    assert_eq!(stage.assert_delivered().await.ids.len(), 100);
}

/// Like polling, CDC parks an oversized row, and the aggregate's later rows wait behind it. After an operator discards
/// the parked row, the waiting rows are published before any newer rows.
#[tokio::test]
async fn cdc_publishes_blocked_rows_in_order_after_the_parked_row_ahead_of_them_is_discarded() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[("BREW__KAFKA__MAX_MESSAGE_BYTES", "3000")]);
    stage.until_streaming().await;
    stage.append(100, 10).await;
    let large = format!(
        "insert into outbox (aggregate_id, topic, payload) values ('order-3', '{}', to_jsonb(repeat('x', 4000)))",
        stage.topic
    );
    let mut client = stage.database.client().await;
    client.batch_execute(&large).await.unwrap();
    let parked = "select coalesce(max(id), 0) from outbox where parked_at is not null";
    testkit::until("the row to be parked", async || (stage.number(parked).await > 0).then_some(())).await;
    stage.append(100, 10).await;
    let held = "select count(*) from outbox where held";
    testkit::until("its successors to wait", async || (stage.number(held).await == 10).then_some(())).await;
    let others = "select count(*) from outbox where published_at is null";
    testkit::until("the other aggregates", async || (stage.number(others).await == 11).then_some(())).await;
    let id = stage.number(parked).await;
    let decider = database::Decider { who: "a test", why: "too large" };
    outbox::admin::decide(&mut client, outbox::admin::Action::Discard, id, decider, false).await.unwrap();
    stage.append(100, 10).await;
    let rest = "select count(*) from outbox where published_at is null and discarded_at is null";
    testkit::until("all rows to be published", async || (stage.number(rest).await == 0).then_some(())).await;
    terminate(publisher).await;
    let history = testkit::history(&testkit::read(&stage.topic).await);
    assert_eq!((history.ids.len(), history.repeats), (300, 0));
    assert_eq!(history.out_of_order(), [""; 0]);
}

#[tokio::test]
async fn setup_cdc_command_can_check_create_and_remove_the_publication() {
    let stage = Stage::polling(testkit::kafka()).await;
    let mut client = stage.database.client().await;
    let decider = database::Decider { who: "a test", why: "" };
    let refused =
        outbox::cdc::set_mode(&mut client, outbox::cdc::Mode::Cdc, decider).await.unwrap_err().to_string();
    assert!(refused.contains("publication") && refused.contains("setup-cdc"), "{refused}");
    let url = [("BREW__SOURCES__SHOP__URL", stage.database.url.as_str())];
    let run = async |arguments: &[&str]| {
        let run = run_to_end(PROGRAM, arguments, &url).await;
        let output = [run.stdout, run.stderr].map(|text| String::from_utf8(text).unwrap()).concat();
        (run.status.success(), output)
    };
    let (succeeded, output) = run(&["setup-cdc", "--check"]).await;
    assert!(!succeeded && output.contains("is missing"), "{output}");
    let (succeeded, output) = run(&["setup-cdc"]).await;
    assert!(succeeded && output.contains("a publisher creates it when it starts streaming"), "{output}");
    assert!(run(&["setup-cdc", "--check"]).await.0);
    assert!(outbox::cdc::set_mode(&mut client, outbox::cdc::Mode::Cdc, decider).await.unwrap());
    let misconfigure = "alter publication brew_outbox set (publish = 'insert, update')";
    client.batch_execute(misconfigure).await.unwrap();
    let (succeeded, output) = run(&["setup-cdc", "--check"]).await;
    assert!(!succeeded && output.contains("must publish inserts and nothing else"), "{output}");
    assert!(run(&["setup-cdc", "--remove"]).await.0);
    let left = format!(
        "select (select count(*) from pg_publication) + (select count(*) from pg_replication_slots where {SLOT})"
    );
    assert_eq!(stage.number(&left).await, 0);
    let both =
        [url[0], ("BREW__SOURCES__SHOP__MODE", "cdc"), ("BREW__SOURCES__SHOP__DELIVERY", "exactly-once")];
    let run = run_to_end(PROGRAM, &["--exit-when-drained"], &both).await;
    assert!(!run.status.success());
    assert!(String::from_utf8(run.stderr).unwrap().contains("exactly-once"));
}

/// Postgres terminates all sessions of the publisher, at an arbitrary moment while it publishes a backlog.
#[tokio::test]
async fn cdc_loses_no_event_if_postgres_terminates_the_publishers_sessions() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    let client = stage.database.client().await;
    let end_sessions = "select count(pg_terminate_backend(pid)) from pg_stat_activity
                         where datname = current_database() and application_name like 'brew-relay%'";
    for _ in 0..5 {
        stage.until_streaming().await;
        stage.append(2000, 50).await;
        testkit::until("some progress", async || (stage.pending().await < 2000).then_some(())).await;
        client.batch_execute(end_sessions).await.unwrap();
        stage.append(100, 50).await;
        stage.until_published().await;
    }
    terminate(publisher).await;
    assert_eq!(stage.assert_delivered().await.ids.len(), 5 * 2100);
}
