//! Everything that can befall publishers from outside, one after the other: with one of them, two and four.

use std::time::Duration;

use nix::sys::signal::Signal;
use testkit::{Broker, Proxy, Replies};

use crate::{broker::in_the_middle, common::Stage, frozen::SHORT};

#[tokio::test]
async fn one_publisher_outlives_every_fault() {
    every_fault(1).await;
}

#[tokio::test]
async fn two_publishers_outlive_every_fault() {
    every_fault(2).await;
}

#[tokio::test]
async fn four_publishers_outlive_every_fault() {
    every_fault(4).await;
}

async fn every_fault(replicas: usize) {
    let proxy = Proxy::start().await;
    let mut broker = Broker::behind(&proxy).await;
    let stage = Stage::on(broker.options()).await;
    let publishers: Vec<_> = (0..replicas).map(|_| stage.publisher(&SHORT)).collect();

    at_work(&stage).await;
    let cut = "select count(pg_terminate_backend(pid)) from pg_stat_activity
                where datname = current_database() and application_name like 'brew-%'";
    assert!(stage.number(cut).await > 0, "no publisher is connected");

    at_work(&stage).await;
    publishers[0].signal(Signal::SIGSTOP);
    // Longer than Postgres and the others have patience with it; these may have published all before.
    let _ = tokio::time::timeout(Duration::from_secs(10), stage.until_published()).await;
    publishers[0].signal(Signal::SIGCONT);

    at_work(&stage).await;
    broker.freeze();
    tokio::time::timeout(Duration::from_secs(5), stage.until_published()).await.unwrap_err();
    broker.thaw();

    at_work(&stage).await;
    proxy.replies(Replies::Lost);
    tokio::time::timeout(Duration::from_secs(5), stage.until_published()).await.unwrap_err();
    proxy.replies(Replies::Pass);

    at_work(&stage).await;
    broker.kill().await;
    broker.restart().await;

    stage.settled(publishers).await;
}

/// Publishers have much to do, and do it.
async fn at_work(stage: &Stage) {
    stage.append(4000, 100).await;
    in_the_middle(stage).await;
}
