//! The database's log, and what can become of it.

use nix::sys::signal::Signal;
use testkit::run_to_end;

use crate::common::{POINTS, PROGRAM, Repeats, Stage, crash_at, end, switch};

pub(crate) const SLOT: &str =
    "slot_name = 'brew_outbox_' || (select oid from pg_database where datname = current_database())";

pub(crate) async fn streaming(stage: &Stage) {
    let active = format!("select count(*) from pg_replication_slots where {SLOT} and active");
    testkit::until("the log to be read", async || (stage.number(&active).await == 1).then_some(())).await;
}

#[tokio::test]
async fn a_publisher_that_dies_at_any_point_of_a_batch_loses_nothing() {
    for (point, _) in POINTS.into_iter().filter(|(point, _)| *point != "relay-claimed") {
        let repeats = if point == "relay-all-acked" { Repeats::Some } else { Repeats::Any };
        crash_at(&Stage::cdc(testkit::kafka()).await, (point, 2), 2, repeats).await;
    }
}

/// In the middle of the table's sweep, with which a stream begins.
#[tokio::test]
async fn a_publisher_that_dies_before_its_stream_begins_loses_nothing() {
    for point in ["relay-claimed", "relay-all-acked"] {
        let stage = Stage::cdc(testkit::kafka()).await;
        stage.append(1000, 50).await;
        let dead = stage.publisher(&[("FAILPOINTS", &format!("{point}=3*off->return"))]).ended().await;
        assert!(!dead.success(), "{point}");
        stage.append(200, 50).await;
        let publisher = stage.publisher(&[]);
        streaming(&stage).await;
        stage.append(200, 50).await;
        stage.until_published().await;
        end(publisher).await;
        let repeats = stage.sound().await.repeats;
        assert!((repeats > 0) == (point == "relay-all-acked") || repeats == 0, "{point}: {repeats} repeats");
    }
}

/// Restarted cleanly, it reads on where it was: nothing repeats.
#[tokio::test]
async fn a_restart_reads_on_and_repeats_nothing() {
    let stage = Stage::cdc(testkit::kafka()).await;
    for _ in 0..3 {
        stage.append(300, 50).await;
        let publisher = stage.publisher(&[]);
        streaming(&stage).await;
        stage.append(300, 50).await;
        stage.until_published().await;
        end(publisher).await;
    }
    assert_eq!(stage.sound().await.repeats, 0);
}

/// A slot that is gone, or that somebody has made anew, does not say what was written in between: the table does.
#[tokio::test]
async fn a_slot_that_is_dropped_while_nobody_reads_it_loses_nothing() {
    for made_anew in [false, true] {
        let stage = Stage::cdc(testkit::kafka()).await;
        let publisher = stage.publisher(&[]);
        streaming(&stage).await;
        stage.append(300, 50).await;
        stage.until_published().await;
        end(publisher).await;
        stage.append(300, 50).await;
        let client = stage.database.client().await;
        let drop =
            format!("select pg_drop_replication_slot(slot_name) from pg_replication_slots where {SLOT}");
        client.batch_execute(&drop).await.unwrap();
        if made_anew {
            let make = "select pg_create_logical_replication_slot('brew_outbox_' || oid, 'pgoutput')
                          from pg_database where datname = current_database()";
            client.batch_execute(make).await.unwrap();
        }
        let publisher = stage.publisher(&[]);
        stage.until_published().await;
        stage.append(300, 50).await;
        stage.until_published().await;
        end(publisher).await;
        assert_eq!(stage.sound().await.repeats, 0, "made anew: {made_anew}");
    }
}

#[tokio::test]
async fn a_slot_that_is_dropped_while_it_is_read_loses_nothing() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    streaming(&stage).await;
    let client = stage.database.client().await;
    let end_reader =
        format!("select pg_terminate_backend(active_pid, 5000) from pg_replication_slots where {SLOT}");
    let drop = format!(
        "select pg_drop_replication_slot(slot_name) from pg_replication_slots where {SLOT} and not active"
    );
    for _ in 0..3 {
        stage.append(2000, 50).await;
        client.batch_execute(&end_reader).await.unwrap();
        // May be read again already, which is as well.
        client.batch_execute(&drop).await.ok();
        stage.append(300, 50).await;
        stage.until_published().await;
        streaming(&stage).await;
    }
    end(publisher).await;
    stage.sound().await;
}

/// Other tables are busy while the outbox is not: the slot moves on all the same, and the server forgets its log
/// (RisingWave #16697, PeerDB #3904).
#[tokio::test]
async fn an_idle_outbox_on_a_busy_server_keeps_no_log() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    streaming(&stage).await;
    let client = stage.database.client().await;
    let write = "create table busy as
                 select repeat(md5(n::text), 30) as text from generate_series(1, 300000) n";
    client.batch_execute(write).await.unwrap();
    let kept = format!(
        "select (pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn) / 1048576)::bigint
           from pg_replication_slots where {SLOT}"
    );
    let forgotten = async || {
        // What the server does every now and then: it notes what is under way, from where a slot may begin.
        client.batch_execute("checkpoint").await.unwrap();
        (stage.number(&kept).await < 64).then_some(())
    };
    testkit::until("the log to be forgotten", forgotten).await;
    end(publisher).await;
    assert!(stage.sound().await.ids.is_empty(), "a heartbeat is no event");
}

/// A large transaction comes as it is committed, and is sent in parts.
#[tokio::test]
async fn a_large_transaction_is_sent_in_parts() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    streaming(&stage).await;
    stage.append(20_000, 500).await;
    let part = async || (stage.pending().await < 20_000).then_some(());
    testkit::until("a part to be marked", part).await;
    publisher.signal(Signal::SIGKILL);
    assert!(!publisher.ended().await.success());
    let publisher = stage.publisher(&[]);
    stage.until_published().await;
    end(publisher).await;
    stage.sound().await;
}

#[tokio::test]
async fn modes_change_under_load_without_loss_or_inversion() {
    let stage = Stage::on(testkit::kafka()).await;
    outbox::setup_stream(&stage.database.client().await).await.unwrap();
    let (events, repeats) = switch(stage, 6).await;
    assert!(events > 1200, "{events}");
    assert_eq!(repeats, 0, "a switch drains what is under way");
}

/// A slot can be made only when the transactions that are open have ended. Until then the table is polled on.
#[tokio::test]
async fn a_switch_that_waits_for_an_open_transaction_stops_nothing() {
    let stage = Stage::on(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    stage.append(100, 10).await;
    stage.until_published().await;
    let writer = stage.database.client().await;
    writer.batch_execute("begin; select pg_current_xact_id()").await.unwrap();
    let (mut switching, waits) = (stage.database.client().await, stage.database.client().await);
    outbox::setup_stream(&switching).await.unwrap();
    let switch = tokio::spawn(async move { testkit::set_mode(&mut switching, outbox::Mode::Cdc).await });
    let making = format!("select count(*) from pg_replication_slots where {SLOT}");
    testkit::until("the slot to be begun", async || (stage.number(&making).await == 1).then_some(())).await;
    for _ in 0..3 {
        stage.append(100, 10).await;
        stage.until_published().await;
    }
    assert!(!switch.is_finished(), "it did not wait: this test guards nothing");
    assert_eq!(outbox::mode(&waits).await.unwrap(), outbox::Mode::Polling);
    writer.batch_execute("commit").await.unwrap();
    switch.await.unwrap();
    streaming(&stage).await;
    stage.append(100, 10).await;
    stage.until_published().await;
    end(publisher).await;
    assert_eq!(stage.sound().await.repeats, 0);
}

/// Somebody thought better of it before a publisher had begun to read the log, or one died in the middle of a change:
/// no slot keeps the server's log for nothing, and no shard is left to nobody.
#[tokio::test]
async fn what_is_left_of_a_stream_does_not_outlive_the_switch_back() {
    let stage = Stage::on(testkit::kafka()).await;
    testkit::stream(&stage.database).await;
    let slots = format!("select count(*) from pg_replication_slots where {SLOT}");
    assert_eq!(stage.number(&slots).await, 1);
    testkit::set_mode(&mut stage.database.client().await, outbox::Mode::Polling).await;
    let publisher = stage.publisher(&[]);
    testkit::until("the slot to go", async || (stage.number(&slots).await == 0).then_some(())).await;
    stage.append(100, 10).await;
    stage.until_published().await;

    stage.database.client().await.batch_execute("update outbox_shard set streamed = true").await.unwrap();
    stage.append(100, 10).await;
    stage.until_published().await;
    end(publisher).await;
    stage.sound().await;
}

/// Copied from another server, it knows how far the stream was there, which is ahead of anything here.
#[tokio::test]
async fn a_copied_outbox_does_not_go_on_from_another_servers_log() {
    for slot_was_there in [false, true] {
        let stage = Stage::on(testkit::kafka()).await;
        if slot_was_there {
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
            streaming(&stage).await;
        }
        end(publisher).await;
        stage.sound().await;
    }
}

/// It ends, although rows wait, and the next publishes them.
#[tokio::test]
async fn a_publisher_that_is_to_drain_a_paused_outbox_ends() {
    let stage = Stage::cdc(testkit::kafka()).await;
    stage.append(100, 10).await;
    let mut client = stage.database.client().await;
    let ada = outbox::Decider { who: "ada", why: "maintenance" };
    outbox::pause(&mut client, true, ada).await.unwrap();
    stage.drain().await;
    assert_eq!(stage.pending().await, 100);
    outbox::pause(&mut client, false, ada).await.unwrap();
    stage.drain().await;
    assert_eq!(stage.sound().await.ids.len(), 100);
}

/// A row that can never be sent is set aside by the table's rules, its successors wait, and all of them go before newer
/// ones when a person has decided.
#[tokio::test]
async fn a_row_that_cannot_be_sent_is_parked_and_its_successors_go_first_when_it_is_discarded() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[("BREW__KAFKA__MAX_MESSAGE_BYTES", "3000")]);
    streaming(&stage).await;
    stage.append(100, 10).await;
    let large = format!(
        "insert into outbox (aggregate_id, topic, payload) values ('order-3', '{}', to_jsonb(repeat('x', 4000)))",
        stage.topic
    );
    let mut client = stage.database.client().await;
    client.batch_execute(&large).await.unwrap();
    let parked = "select coalesce(max(id), 0) from outbox where parked_at is not null";
    testkit::until("it to be parked", async || (stage.number(parked).await > 0).then_some(())).await;
    stage.append(100, 10).await;
    let held = "select count(*) from outbox where held";
    testkit::until("its successors to wait", async || (stage.number(held).await == 10).then_some(())).await;
    let others = "select count(*) from outbox where published_at is null";
    testkit::until("the others", async || (stage.number(others).await == 11).then_some(())).await;
    let id = stage.number(parked).await;
    let decider = outbox::Decider { who: "a test", why: "too large" };
    outbox::decide(&mut client, outbox::Action::Discard, id, decider, false).await.unwrap();
    stage.append(100, 10).await;
    let rest = "select count(*) from outbox where published_at is null and discarded_at is null";
    testkit::until("all to be published", async || (stage.number(rest).await == 0).then_some(())).await;
    end(publisher).await;
    let history = testkit::history(&testkit::read(&stage.topic).await);
    assert_eq!((history.ids.len(), history.repeats), (300, 0));
    assert_eq!(history.out_of_order(), [""; 0]);
}

/// What is missing is said with what to do, and made by one command.
#[tokio::test]
async fn what_a_stream_needs_is_checked_and_made() {
    let stage = Stage::on(testkit::kafka()).await;
    let mut client = stage.database.client().await;
    let decider = outbox::Decider { who: "a test", why: "" };
    let refused = outbox::set_mode(&mut client, outbox::Mode::Cdc, decider).await.unwrap_err().to_string();
    assert!(refused.contains("publication") && refused.contains("setup-cdc"), "{refused}");
    let url = [("BREW__SOURCES__SHOP__URL", stage.database.url.as_str())];
    let run = async |arguments: &[&str]| {
        let run = run_to_end(PROGRAM, arguments, &url).await;
        let said = [run.stdout, run.stderr].map(|text| String::from_utf8(text).unwrap()).concat();
        (run.status.success(), said)
    };
    let (good, said) = run(&["setup-cdc", "--check"]).await;
    assert!(!good && said.contains("is missing"), "{said}");
    let (good, said) = run(&["setup-cdc"]).await;
    assert!(good && said.contains("a publisher creates it when it starts streaming"), "{said}");
    assert!(run(&["setup-cdc", "--check"]).await.0);
    assert!(outbox::set_mode(&mut client, outbox::Mode::Cdc, decider).await.unwrap());
    let spoil = "alter publication brew_outbox set (publish = 'insert, update')";
    client.batch_execute(spoil).await.unwrap();
    let (good, said) = run(&["setup-cdc", "--check"]).await;
    assert!(!good && said.contains("must publish inserts and nothing else"), "{said}");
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

/// Whichever of its sessions it is, and whatever it was doing.
#[tokio::test]
async fn sessions_that_the_server_ends_lose_nothing() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let publisher = stage.publisher(&[]);
    let client = stage.database.client().await;
    let end_sessions = "select count(pg_terminate_backend(pid)) from pg_stat_activity
                         where datname = current_database() and application_name like 'brew-relay%'";
    for _ in 0..5 {
        streaming(&stage).await;
        stage.append(2000, 50).await;
        testkit::until("some progress", async || (stage.pending().await < 2000).then_some(())).await;
        client.batch_execute(end_sessions).await.unwrap();
        stage.append(100, 50).await;
        stage.until_published().await;
    }
    end(publisher).await;
    assert_eq!(stage.sound().await.ids.len(), 5 * 2100);
}
