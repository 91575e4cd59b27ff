//! Tests of CDC mode with many mode switches, Postgres crashes, an invalidated replication slot and a frozen leader.
//! The leader is the one publisher that reads the slot.

use nix::sys::signal::Signal;
use testkit::Server;

use crate::{
    common::{Stage, switch_modes, terminate},
    support::{SHORT_TIMEOUTS, env_number},
};

/// Creates a `Stage` in CDC mode on a Postgres server that only this test uses.
async fn stage_on(server: &Server) -> Stage {
    Stage::cdc_in(server.database(outbox::migrations("shop")).await, testkit::kafka()).await
}

/// Switches between polling and CDC `BREW_SWITCHES` times (100 by default), under load and with two publishers.
#[tokio::test]
async fn a_hundred_switches_between_polling_and_cdc_cause_no_loss_or_duplicates() {
    let times = env_number("BREW_SWITCHES").unwrap_or(100);
    let stage = Stage::polling(testkit::kafka()).await;
    outbox::cdc::setup_stream(&stage.database.client().await).await.unwrap();
    let (events, repeats) = switch_modes(stage, u32::try_from(times).unwrap()).await;
    eprintln!("{times} switches, {events} events, {repeats} repeats");
    assert_eq!(repeats, 0, "a switch must finish the batches in flight");
}

/// The crash loses the `published_at` updates that Postgres had not yet flushed to disk, so those rows are sent again.
#[tokio::test]
async fn cdc_loses_no_event_if_postgres_crashes() {
    let mut server = Server::start().await;
    let stage = stage_on(&server).await;
    let publishers = [stage.publisher(&[]), stage.publisher(&[])];
    stage.until_streaming().await;
    for _ in 0..3 {
        stage.append(5000, 100).await;
        testkit::until("some progress", async || (stage.pending().await < 5000).then_some(())).await;
        server.crash().await;
        server.restart().await;
        stage.append(100, 100).await;
        stage.until_published().await;
    }
    stage.finish(publishers).await;
}

/// While the leader is frozen, the WAL outgrows `max_slot_wal_keep_size`, and Postgres invalidates the slot.
#[tokio::test]
async fn cdc_loses_no_event_if_postgres_invalidates_the_replication_slot() {
    let server = Server::start().await;
    let stage = stage_on(&server).await;
    let publisher = stage.publisher(&[]);
    stage.until_streaming().await;
    stage.append(300, 50).await;
    stage.until_published().await;
    publisher.signal(Signal::SIGSTOP);
    let client = stage.database.client().await;
    client.batch_execute("alter system set max_slot_wal_keep_size = '1MB'").await.unwrap();
    client.batch_execute("select pg_reload_conf()").await.unwrap();
    stage.append(300, 50).await;
    let write = "create table busy as
                 select repeat(md5(n::text), 30) as text from generate_series(1, 100000) n";
    client.batch_execute(write).await.unwrap();
    let lost = async || {
        client.batch_execute("select pg_switch_wal()").await.unwrap();
        client.batch_execute("checkpoint").await.unwrap();
        let lost = "select count(*) from pg_replication_slots where wal_status = 'lost'";
        (stage.number(lost).await == 1).then_some(())
    };
    testkit::until("the slot to be lost", lost).await;
    publisher.signal(Signal::SIGCONT);
    stage.until_published().await;
    stage.until_streaming().await;
    stage.append(300, 50).await;
    stage.until_published().await;
    terminate(publisher).await;
    assert_eq!(stage.assert_delivered().await.ids.len(), 900);
}

/// The leader is frozen for longer than the timeouts of its Postgres sessions, so another publisher takes over. After
/// SIGCONT, the old leader waits to become the leader again. Any record that it still sends is a duplicate.
#[tokio::test]
async fn cdc_delivers_every_event_in_order_if_the_leader_freezes() {
    let stage = Stage::cdc(testkit::kafka()).await;
    let points = [&SHORT_TIMEOUTS[..], &[("FAILPOINTS", "producer-all-enqueued=delay(50)")]].concat();
    let frozen = stage.publisher(&points);
    stage.until_streaming().await;
    let other = stage.publisher(&SHORT_TIMEOUTS);
    stage.append(2000, 50).await;
    testkit::until("some progress", async || (stage.pending().await < 2000).then_some(())).await;
    frozen.signal(Signal::SIGSTOP);
    assert!(stage.pending().await > 0, "every row was published before it was frozen");
    stage.append(1000, 50).await;
    stage.until_published().await;
    frozen.signal(Signal::SIGCONT);
    stage.append(1000, 50).await;
    stage.until_published().await;
    terminate(other).await;
    stage.append(1000, 50).await;
    stage.until_published().await;
    terminate(frozen).await;
    assert_eq!(stage.assert_delivered().await.ids.len(), 5000);
}
