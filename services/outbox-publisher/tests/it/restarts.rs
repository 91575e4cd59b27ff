//! A publisher that crashes, is killed or is terminated loses no event. A Postgres crash undoes no published event.

use std::os::unix::process::ExitStatusExt;

use nix::sys::signal::Signal;
use testkit::{Server, Service, history, run_to_end};

use crate::{
    common::PROGRAM,
    support::{self, outbox_with_rows, pending},
};

#[tokio::test]
async fn publisher_resends_a_batch_and_loses_no_event_if_it_crashes_right_after_the_kafka_ack() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = outbox_with_rows("shop", &topic, 40).await;
    let mut settings =
        vec![("BREW__SOURCES__SHOP__URL", database.url.as_str()), ("BREW__KAFKA__BROKERS", &kafka.brokers)];
    settings.push(("BREW_FAULT_INJECTION", "after-ack-before-mark"));
    let arguments = ["--exit-when-drained", "--print-records", "--batch-size", "10"];
    let crash = run_to_end(PROGRAM, &arguments, &settings).await;
    assert_eq!(crash.status.signal(), Some(Signal::SIGABRT as i32));
    let stdout = String::from_utf8(crash.stdout).unwrap();
    assert_eq!(stdout.lines().filter(|line| line.starts_with("PUB outbox_id=")).count(), 10);
    assert!(stdout.lines().last().unwrap().starts_with("CRASH after-ack-before-mark"));
    assert_eq!(pending(&database).await, 40);

    settings.pop();
    let run = run_to_end(PROGRAM, &arguments, &settings).await;
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    assert_eq!(String::from_utf8(run.stdout).unwrap().lines().count(), 40);
    assert_eq!(pending(&database).await, 0);
    let history = history(&testkit::read(&topic).await);
    assert_eq!((history.ids.len(), history.repeats), (40, 10));
    assert_eq!(history.out_of_order(), [""; 0]);
}

/// Each round starts two publishers, and kills both with SIGKILL at an arbitrary point of their work.
#[tokio::test]
async fn no_event_is_lost_or_reordered_if_publishers_are_repeatedly_killed() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = outbox_with_rows("shop", &topic, 3000).await;
    let settings =
        [("BREW__SOURCES__SHOP__URL", database.url.as_str()), ("BREW__KAFKA__BROKERS", &kafka.brokers)];
    let arguments = ["--batch-size", "40"];
    let mut kills = 0;
    while pending(&database).await > 500 {
        let before = pending(&database).await;
        let (one, two) =
            (Service::start(PROGRAM, &arguments, &settings), Service::start(PROGRAM, &arguments, &settings));
        testkit::until("some progress", async || (pending(&database).await < before - 200).then_some(()))
            .await;
        for service in [one, two] {
            service.signal(Signal::SIGKILL);
            assert!(!service.ended().await.success());
            kills += 1;
        }
    }
    assert!(kills >= 4, "only {kills} kills");
    let run = run_to_end(PROGRAM, &["--exit-when-drained"], &settings).await;
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    let history = history(&testkit::read(&topic).await);
    assert_eq!(history.ids.len(), 3000);
    assert_eq!(history.out_of_order(), [""; 0]);
}

#[tokio::test]
async fn publisher_marks_every_sent_row_before_it_exits_on_sigterm() {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let database = outbox_with_rows("shop", &topic, 5000).await;
    let settings =
        [("BREW__SOURCES__SHOP__URL", database.url.as_str()), ("BREW__KAFKA__BROKERS", &kafka.brokers)];
    let service = Service::start(PROGRAM, &["--batch-size", "50"], &settings);
    testkit::until("some progress", async || (pending(&database).await < 4500).then_some(())).await;
    service.signal(Signal::SIGTERM);
    assert!(service.ended().await.success());
    let marked = database.number("select count(published_at) from outbox").await;
    let history = history(&testkit::read(&topic).await);
    assert_eq!((history.ids.len() as i64, history.repeats), (marked, 0));
}

/// The writer turns `synchronous_commit` off after its insert, so nothing in the row can show that it did.
#[tokio::test]
async fn postgres_crash_undoes_no_published_event_of_an_asynchronous_commit() {
    let Some(server) = Server::if_any().await else { return };
    let database = server.database(outbox::migrations("shop")).await;
    let topic = testkit::topic(&testkit::kafka(), None).await;
    server.stop_wal_writer().await;
    let write = format!(
        "set synchronous_commit = on;
         begin;
         insert into outbox (aggregate_id, topic, payload) values ('a', '{topic}', '{{}}');
         set local synchronous_commit = off;
         commit"
    );
    database.execute(&write).await;

    support::run(&database.url, "--exit-when-drained").await.unwrap();
    assert_eq!(testkit::read(&topic).await.len(), 1);

    server.kill_session().await;
    assert_eq!(database.number("select count(*) from outbox").await, 1);
}
