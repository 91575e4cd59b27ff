//! What can come between a lane and its keeper.

use std::time::Duration;

use messaging::{Producer, admin};
use nix::sys::signal::Signal;

use crate::common::{Stage, end};

const TIMES: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(25));

async fn source(stage: &Stage) -> String {
    stage.database.client().await.query_one("select outbox_source_name()", &[]).await.unwrap().get(0)
}

/// A publisher that is frozen in the middle of a transaction, and thawed when another has done its work.
#[tokio::test]
async fn a_frozen_keeper_that_wakes_up_writes_nothing_more() {
    let stage = Stage::exactly_once(testkit::kafka()).await;
    stage.append(4000, 50).await;
    let frozen = stage.publisher(&[]);
    let begun = async || (stage.pending().await < 3900).then_some(());
    testkit::until("some to be published", begun).await;
    frozen.signal(Signal::SIGSTOP);
    // As the server does by itself after `idle_in_transaction_timeout_ms`.
    let sessions = "select count(pg_terminate_backend(pid)) from pg_stat_activity
                     where datname = current_database() and application_name = 'brew-relay'";
    assert!(stage.number(sessions).await > 0);
    stage.drain().await;
    frozen.signal(Signal::SIGCONT);
    stage.append(400, 50).await;
    stage.until_published().await;
    end(frozen).await;
    assert_eq!(stage.sound().await.repeats, 0);
}

/// Somebody else takes the lanes' ids, again and again: the keeper's transaction fails, and it takes them back.
#[tokio::test]
async fn a_keeper_that_is_fenced_begins_again() {
    let stage = Stage::exactly_once(testkit::kafka()).await;
    stage.append(4000, 50).await;
    let publisher = stage.publisher(&[]);
    let source = source(&stage).await;
    for round in 0..3 {
        let left = 3900 - 800 * round;
        let moved = async || (stage.pending().await < left).then_some(());
        testkit::until("some to be published", moved).await;
        for lane in 0..4 {
            let id = format!("brew-relay-{source}-{lane}");
            let other =
                Producer::connect_transactional(&stage.kafka, "somebody-else", &id, TIMES).await.unwrap();
            other.retire().await;
        }
    }
    stage.until_published().await;
    end(publisher).await;
    assert_eq!(stage.sound().await.repeats, 0);
}

/// Who reaches the database and not the broker lets go of a lane, or of the log: another replica may reach both.
#[tokio::test]
async fn who_is_cut_off_from_the_broker_leaves_the_work_to_others() {
    let kafka = testkit::kafka();
    for stage in [Stage::exactly_once(kafka.clone()).await, Stage::cdc(kafka).await] {
        stage.append(400, 50).await;
        let admin = testkit::free_address();
        let settings = [("FAILPOINTS", "relay-connect=return"), ("BREW__ADMIN__ADDRESS", admin.as_str())];
        let cut_off = stage.publisher(&settings);
        testkit::until("it to have tried", async || {
            testkit::asked(&admin, "/readyz")
                .await
                .filter(|answer| answer.contains("producer is unavailable"))
        })
        .await;
        let other = stage.publisher(&[]);
        stage.until_published().await;
        for publisher in [cut_off, other] {
            end(publisher).await;
        }
        assert_eq!(stage.sound().await.repeats, 0);
    }
}

/// Without the progress nobody knows what was sent: it is sent again, and nothing is lost.
#[tokio::test]
async fn progress_that_is_lost_makes_repeats_and_loses_nothing() {
    let stage = Stage::exactly_once(testkit::kafka()).await;
    stage.append(400, 50).await;
    let dead = stage.publisher(&[("FAILPOINTS", "relay-all-acked=return")]).ended().await;
    assert!(!dead.success());
    assert_eq!(stage.pending().await, 400, "nothing was marked");
    let source = source(&stage).await;
    let progress = events::topic::progress(&source);
    admin::delete(&stage.kafka, &[&progress], TIMES.0).await.unwrap();
    let gone = async || {
        let there = admin::topics(&stage.kafka, TIMES.0).await.unwrap();
        (!there.contains_key(&progress)).then_some(())
    };
    testkit::until("the topic to be gone", gone).await;
    testkit::progress_topic(&stage.kafka, &source).await;
    stage.drain().await;
    assert!(stage.sound().await.repeats > 0);
}

/// So many rows that their ids are too large for one record go in several batches; none of them is to blame.
#[tokio::test]
async fn a_batch_is_limited_by_the_size_of_its_progress_record() {
    let stage = Stage::exactly_once(testkit::kafka()).await;
    stage.append(6000, 50).await;
    stage.drain_with(&[("BREW__KAFKA__MAX_MESSAGE_BYTES", "3000")]).await;
    assert_eq!(stage.sound().await.repeats, 0);
}

/// Records that the broker refuses stand behind good ones of their aggregates: these are sent, they are parked, and
/// what follows waits; whichever way the outbox is published. In a lane all of them are in one transaction, which
/// fails.
#[tokio::test]
async fn refused_records_are_parked_behind_those_before_them() {
    let kafka = testkit::kafka();
    let narrow = messaging::KafkaOptions { max_message_bytes: 5_000, ..kafka.clone() };
    let stages =
        [Stage::exactly_once(kafka.clone()).await, Stage::on(kafka.clone()).await, Stage::cdc(kafka).await];
    for mut stage in stages {
        stage.topic = testkit::topic(&narrow, None).await;
        stage.append(40, 4).await;
        let large = format!(
            "insert into outbox (aggregate_id, topic, payload) select name, '{}',
                 to_jsonb(string_agg(md5(n::text), '')) from generate_series(1, 1000) n,
                 (values ('order-1'), ('order-2')) two (name) group by name order by name",
            stage.topic
        );
        stage.database.client().await.batch_execute(&large).await.unwrap();
        stage.append(40, 4).await;
        stage.drain().await;
        let parked = "select count(*) from outbox where parked_at is not null and id in (41, 42)";
        assert_eq!(stage.number(parked).await, 2, "{} {}", stage.delivery, stage.cdc);
        assert_eq!(stage.pending().await, 22);
        let before = "select count(*) from outbox where id < 41 and published_at is null";
        assert_eq!(stage.number(before).await, 0);
        let log = messaging::read_all(&stage.kafka, &stage.topic, std::time::Duration::from_secs(60));
        let history = testkit::history(&log.await.unwrap());
        assert_eq!((history.ids.len(), history.out_of_order().len()), (60, 0));
    }
}
