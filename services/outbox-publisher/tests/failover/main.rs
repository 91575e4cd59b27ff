//! Tests in which Postgres fails over to its standby server while the outbox is in CDC mode. Run them with `make
//! test-failover`. They need Postgres 17 or later, which synchronises replication slots to standby servers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

#[path = "../common/bridged.rs"]
#[expect(dead_code, reason = "other test binaries use the remaining helpers")]
mod bridged;
#[path = "../common/captured.rs"]
#[expect(dead_code, reason = "other test binaries use the remaining helpers")]
mod captured;
#[path = "../common/mod.rs"]
#[expect(dead_code, reason = "other test binaries use the remaining helpers")]
mod common;
mod connector;

use common::{Stage, terminate};
use testkit::{Server, Service};

/// Selects the LSN that the CDC publisher stored after its last sweep. In a sweep, the publisher reads pending rows
/// from the table instead of the WAL.
const SWEPT_LSN: &str = "select coalesce(swept_lsn - '0/0'::pg_lsn, 0)::bigint from outbox_stream";

/// Starts a Postgres primary, its standby server and two publishers in CDC mode. If `sync_slots` is true, the standby
/// server keeps a copy of the replication slot.
async fn start_cluster(sync_slots: bool) -> (Server, Stage, [Service; 2]) {
    let mut server = Server::start().await;
    server.add_standby(sync_slots).await;
    let stage = Stage::cdc_in(server.database(outbox::migrations("shop")).await, testkit::kafka()).await;
    let publishers = [stage.publisher(&[]), stage.publisher(&[])];
    stage.until_streaming().await;
    stage.append(1000, 100).await;
    stage.until_published().await;
    testkit::until("the first sweep", async || (stage.number(SWEPT_LSN).await > 0).then_some(())).await;
    (server, stage, publishers)
}

/// Waits until the standby has replayed the WAL up to the slot's confirmed LSN, and has a usable copy of the slot.
async fn until_slot_synced(server: &Server, stage: &Stage) {
    let confirmed =
        "select (confirmed_flush_lsn - '0/0'::pg_lsn)::bigint from pg_replication_slots where failover";
    let confirmed = stage.number(confirmed).await;
    let standby = server.standby().await;
    let ready = "select from pg_replication_slots
                  where synced and not temporary and invalidation_reason is null
                    and (confirmed_flush_lsn - '0/0'::pg_lsn)::bigint >= $1
                    and pg_last_wal_replay_lsn() >= confirmed_flush_lsn";
    let ready = async || {
        // Write a snapshot of the running transactions to the WAL, because a slot's `restart_lsn` advances only at such
        // a snapshot.
        stage.database.client().await.batch_execute("select pg_log_standby_snapshot()").await.unwrap();
        standby.query_opt(ready, &[&confirmed]).await.unwrap().map(|_| ())
    };
    testkit::until("the standby's copy of the slot", ready).await;
}

/// Publishes 200 more events, asserts that the topic has `events` in total, and returns the number of duplicates.
async fn count_duplicates(stage: Stage, publishers: [Service; 2], events: usize) -> usize {
    stage.append(200, 100).await;
    let history = stage.finish(publishers).await;
    assert_eq!(history.ids.len(), events);
    history.repeats
}

/// The Postgres primary crashes while the publishers are working through a backlog.
#[tokio::test]
async fn cdc_loses_no_event_if_postgres_fails_over_during_a_batch() {
    let (mut server, stage, publishers) = start_cluster(true).await;
    until_slot_synced(&server, &stage).await;
    stage.append(5000, 100).await;
    testkit::until("some progress", async || (stage.pending().await < 4000).then_some(())).await;
    server.fail_over(false).await;
    assert!(stage.pending().await > 0, "every row was published before the failover");
    eprintln!("{} repeats", count_duplicates(stage, publishers, 6200).await);
}

/// Every row is published and replicated before the planned switchover. Afterwards, the publishers use the copy of the
/// slot on the new primary.
#[tokio::test]
async fn cdc_resumes_from_the_synced_slot_without_duplicates_after_a_planned_postgres_failover() {
    let (mut server, stage, publishers) = start_cluster(true).await;
    until_slot_synced(&server, &stage).await;
    for publisher in publishers {
        terminate(publisher).await;
    }
    server.fail_over(true).await;
    let publishers = [stage.publisher(&[]), stage.publisher(&[])];
    stage.until_streaming().await;
    stage.append(1000, 100).await;
    stage.until_published().await;
    let copies = "select count(*) from pg_replication_slots where synced and active";
    assert_eq!(stage.number(copies).await, 1, "the slot was created again");
    assert_eq!(count_duplicates(stage, publishers, 2200).await, 0);
}

/// The standby server has no copy of the slot, as on versions before Postgres 17. After the failover, a publisher
/// creates a new slot, and publishes the table's pending rows before it reads the WAL.
#[tokio::test]
async fn cdc_loses_no_event_if_postgres_fails_over_to_a_server_without_the_slot() {
    let (mut server, stage, publishers) = start_cluster(false).await;
    let swept = stage.number(SWEPT_LSN).await;
    stage.append(5000, 100).await;
    testkit::until("some progress", async || (stage.pending().await < 4000).then_some(())).await;
    server.fail_over(false).await;
    assert!(stage.pending().await > 0, "every row was published before the failover");
    stage.until_published().await;
    let again = async || (stage.number(SWEPT_LSN).await > swept).then_some(());
    testkit::until("another sweep", again).await;
    eprintln!("{} repeats", count_duplicates(stage, publishers, 6200).await);
}
