//! Runs one, two and four publishers through a sequence of external faults: terminated sessions, a frozen publisher, a
//! frozen broker, lost acks and a broker crash.

use std::time::Duration;

use nix::sys::signal::Signal;
use testkit::{Broker, Proxy, Replies};

use crate::{
    common::Stage,
    support::{SHORT_TIMEOUTS, until_partly_published},
};

#[tokio::test]
async fn one_publisher_delivers_every_event_through_a_sequence_of_faults() {
    every_fault(1).await;
}

#[tokio::test]
async fn two_publishers_deliver_every_event_through_a_sequence_of_faults() {
    every_fault(2).await;
}

#[tokio::test]
async fn four_publishers_deliver_every_event_through_a_sequence_of_faults() {
    every_fault(4).await;
}

async fn every_fault(replicas: usize) {
    let proxy = Proxy::start().await;
    let mut broker = Broker::behind(&proxy).await;
    let stage = Stage::polling(broker.options()).await;
    let publishers: Vec<_> = (0..replicas).map(|_| stage.publisher(&SHORT_TIMEOUTS)).collect();

    start_backlog(&stage).await;
    let end_sessions = "select count(pg_terminate_backend(pid)) from pg_stat_activity
                where datname = current_database() and application_name like 'brew-%'";
    assert!(stage.number(end_sessions).await > 0, "no publisher is connected");

    start_backlog(&stage).await;
    publishers[0].signal(Signal::SIGSTOP);
    // Keep the publisher frozen for 10 seconds, which exceeds every timeout in `SHORT_TIMEOUTS`. Resume it sooner if
    // the other publishers have published every row.
    let _ = tokio::time::timeout(Duration::from_secs(10), stage.until_published()).await;
    publishers[0].signal(Signal::SIGCONT);

    start_backlog(&stage).await;
    broker.freeze();
    tokio::time::timeout(Duration::from_secs(5), stage.until_published()).await.unwrap_err();
    broker.thaw();

    start_backlog(&stage).await;
    proxy.replies(Replies::Lost);
    tokio::time::timeout(Duration::from_secs(5), stage.until_published()).await.unwrap_err();
    proxy.replies(Replies::Pass);

    start_backlog(&stage).await;
    broker.kill().await;
    broker.restart().await;

    stage.finish(publishers).await;
}

/// Inserts a backlog, and waits until the publishers have published part of it.
async fn start_backlog(stage: &Stage) {
    stage.append(4000, 100).await;
    until_partly_published(stage).await;
}
