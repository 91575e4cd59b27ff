//! A primary that is lost, and its standby, which takes its place, while the outbox is published from the log:
//! `make failover`, on a Postgres of version 17 or later, which copies slots to standbys.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test that cannot go on fails")]

#[path = "../common/mod.rs"]
#[expect(dead_code, reason = "other tests need the rest")]
mod common;

use common::{Stage, end};
use testkit::{Server, Service};

const READ: &str = "select count(*) from pg_replication_slots where active and database = current_database()";
/// When the table was last published instead of the log.
const SWEPT: &str = "select coalesce(swept_lsn - '0/0'::pg_lsn, 0)::bigint from outbox_stream";

async fn streaming(stage: &Stage) {
    testkit::until("the log to be read", async || (stage.number(READ).await == 1).then_some(())).await;
}

/// Two publishers of an outbox with a standby behind it, at work.
async fn at_work(slots: bool) -> (Server, Stage, [Service; 2]) {
    let mut server = Server::start().await;
    server.add_standby(slots).await;
    let stage = Stage::cdc_in(server.database(outbox::migrations("shop")).await, testkit::kafka()).await;
    let publishers = [stage.publisher(&[]), stage.publisher(&[])];
    streaming(&stage).await;
    stage.append(1000, 100).await;
    stage.until_published().await;
    testkit::until("the log to be published", async || (stage.number(SWEPT).await > 0).then_some(())).await;
    (server, stage, publishers)
}

/// The standby has all that was confirmed until now, and a slot that can be read from there.
async fn copied(server: &Server, stage: &Stage) {
    let confirmed =
        "select (confirmed_flush_lsn - '0/0'::pg_lsn)::bigint from pg_replication_slots where failover";
    let confirmed = stage.number(confirmed).await;
    let standby = server.standby().await;
    let ready = "select from pg_replication_slots
                  where synced and not temporary and invalidation_reason is null
                    and (confirmed_flush_lsn - '0/0'::pg_lsn)::bigint >= $1
                    and pg_last_wal_replay_lsn() >= confirmed_flush_lsn";
    let ready = async || {
        // What the server notes of its running transactions lets a slot move on.
        stage.database.client().await.batch_execute("select pg_log_standby_snapshot()").await.unwrap();
        standby.query_opt(ready, &[&confirmed]).await.unwrap().map(|_| ())
    };
    testkit::until("the standby's copy of the slot", ready).await;
}

async fn ended(stage: Stage, publishers: [Service; 2], events: usize) -> usize {
    stage.append(200, 100).await;
    let history = stage.settled(publishers).await;
    assert_eq!(history.ids.len(), events);
    history.repeats
}

/// The primary crashes in the middle of a batch.
#[tokio::test]
async fn a_standby_that_takes_over_in_the_middle_loses_nothing() {
    let (mut server, stage, publishers) = at_work(true).await;
    copied(&server, &stage).await;
    stage.append(5000, 100).await;
    testkit::until("some progress", async || (stage.pending().await < 4000).then_some(())).await;
    server.fail_over(false).await;
    assert!(stage.pending().await > 0, "all was published before");
    eprintln!("{} repeats", ended(stage, publishers, 6200).await);
}

/// All was published, the standby has it, and the publishers continue with the copy of the slot.
#[tokio::test]
async fn a_switchover_repeats_nothing_and_goes_on_with_the_slot() {
    let (mut server, stage, publishers) = at_work(true).await;
    copied(&server, &stage).await;
    for publisher in publishers {
        end(publisher).await;
    }
    server.fail_over(true).await;
    let publishers = [stage.publisher(&[]), stage.publisher(&[])];
    streaming(&stage).await;
    stage.append(1000, 100).await;
    stage.until_published().await;
    let copies = "select count(*) from pg_replication_slots where synced and active";
    assert_eq!(stage.number(copies).await, 1, "the slot was created again");
    assert_eq!(ended(stage, publishers, 2200).await, 0);
}

/// As before Postgres 17: the standby has no slot. It is made, and the table published first.
#[tokio::test]
async fn a_standby_without_the_slot_loses_nothing() {
    let (mut server, stage, publishers) = at_work(false).await;
    let swept = stage.number(SWEPT).await;
    stage.append(5000, 100).await;
    testkit::until("some progress", async || (stage.pending().await < 4000).then_some(())).await;
    server.fail_over(false).await;
    assert!(stage.pending().await > 0, "all was published before");
    stage.until_published().await;
    let again = async || (stage.number(SWEPT).await > swept).then_some(());
    testkit::until("the table to be published", again).await;
    eprintln!("{} repeats", ended(stage, publishers, 6200).await);
}
