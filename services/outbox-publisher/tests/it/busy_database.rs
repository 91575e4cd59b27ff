//! Tests Brew while overlapping transactions keep the outbox in use.

use std::{path::Path, time::Duration};

use futures::future::join_all;
use testkit::{Service, http_get, run_to_end, until, within};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::common::{PROGRAM, Stage};

const WRITERS: u32 = 12;
const MAINTAIN: [(&str, &str); 2] = [("BREW__UPKEEP__ENABLED", "true"), ("BREW__UPKEEP__EVERY_MS", "2000")];
const OLD_PARTITION: &str = "
    create table outbox_20200101 partition of outbox for values from ('2020-01-01Z') to ('2020-01-02Z');
    insert into outbox (aggregate_id, topic, payload, created_at, published_at)
    values ('old', 'old', '1', '2020-01-01Z', '2020-01-01Z')";
const HAS_TOMORROW: &str = "
    select count(*) from pg_class
     where relname = 'outbox_' || to_char(now() + interval '1 day', 'YYYYMMDD') and relispartition";

fn brewctl() -> String {
    Path::new(PROGRAM).with_file_name("brew").to_str().unwrap().to_owned()
}

/// Runs `work` concurrently with writers, which each commit `delay_ms` after their append. Panics if an append fails.
/// Returns the number of their events.
async fn beside_writers(stage: &Stage, delay_ms: u32, work: impl Future<Output = ()>) -> usize {
    let stop = CancellationToken::new();
    let started = Instant::now();
    let period = Duration::from_millis(delay_ms.into()) * 11 / 10;
    let write = async |number: u32| {
        let client = stage.database.client().await;
        let mut next_start = started + period * number / WRITERS;
        let transaction = format!(
            "begin; select outbox_append('writer-{number}', '{}', '1'); select pg_sleep_for('{delay_ms} ms'); commit",
            stage.topic
        );
        let mut committed = 0;
        while !stop.is_cancelled() {
            // Each writer returns to its own schedule. Otherwise a few lock waits would align all writers, and even
            // a short wait would then succeed.
            while next_start < Instant::now() {
                next_start += period;
            }
            sleep_until(next_start).await;

            client.batch_execute(&transaction).await.unwrap();
            committed += 1;
        }
        committed
    };
    let work = async {
        let open = "select count(*) from pg_stat_activity
                     where datname = current_database() and backend_xid is not null";
        until("the writers", async || (stage.number(open).await > (WRITERS / 2).into()).then_some(())).await;
        work.await;
        stop.cancel();
    };

    let (committed, ()) = tokio::join!(join_all((0..WRITERS).map(write)), work);
    committed.into_iter().sum()
}

/// Today's rows start in the default partition, and are too many to move under the lock.
async fn maintains_beside_writers(stage: Stage) {
    stage.database.drop_days().await;
    stage.database.execute(OLD_PARTITION).await;
    stage.append(21_000, 50).await;
    stage.drain().await;

    let mut publishers = Vec::new();
    let maintained = async {
        publishers.extend([stage.publisher(&MAINTAIN), stage.publisher(&MAINTAIN)]);
        until("the attach", async || (stage.number(HAS_TOMORROW).await == 1).then_some(())).await;
        until("the drop", async || {
            (stage.number("select count(*) from outbox_prunes").await == 1).then_some(())
        })
        .await;
    };
    let written = beside_writers(&stage, 500, maintained).await;

    assert_eq!(stage.number("select count(*) from outbox_default").await, 0);
    let history = stage.finish(publishers).await;
    assert_eq!(history.ids.len(), 21_000 + written);
}

#[tokio::test]
async fn partitions_are_maintained_beside_overlapping_writers_in_polling_mode() {
    maintains_beside_writers(Stage::polling(testkit::kafka()).await).await;
}

#[tokio::test]
async fn partitions_are_maintained_beside_overlapping_writers_in_cdc_mode() {
    maintains_beside_writers(Stage::cdc(testkit::kafka()).await).await;
}

#[tokio::test]
async fn partitions_are_maintained_beside_overlapping_writers_with_exactly_once_delivery() {
    maintains_beside_writers(Stage::exactly_once(testkit::kafka()).await).await;
}

#[tokio::test]
async fn partitions_are_maintained_beside_slow_writers_once_the_reported_setting_is_raised() {
    let stage = Stage::polling(testkit::kafka()).await;
    stage.database.drop_days().await;
    assert!(stage.doctor(&MAINTAIN).await.unwrap().contains("tomorrow's partition"));
    assert!(!stage.doctor(&[]).await.unwrap().contains("partition outbox_"));

    let admin = testkit::free_address();
    let settings = [&MAINTAIN[..], &[("BREW__ADMIN__ADDRESS", &admin)]].concat();
    let console = testkit::free_address();
    let servers = [("DATABASE_URL", stage.database.url.as_str()), ("KAFKA_BROKERS", &stage.kafka.brokers)];
    let _console = Service::start(&brewctl(), &["console", "--development", "--listen", &console], &servers);
    let raised = [&MAINTAIN[..], &[("BREW__UPKEEP__MAX_LOCK_TIMEOUT_MS", "10000")]].concat();

    let mut publishers = Vec::new();
    let raise_the_limit = async {
        let publisher = stage.publisher(&settings);
        let report = until("doctor to fail", async || stage.doctor(&[]).await.err()).await;
        for text in ["tomorrow's partition", "application \"fixture\"", "upkeep.max_lock_timeout_ms"] {
            assert!(report.contains(text), "{report}");
        }
        let metrics = http_get(&admin, "/metrics").await.unwrap();
        let gauge = metrics.lines().find(|line| line.starts_with("brew_outbox_overdue_partitions")).unwrap();
        assert!(gauge.contains("cause=\"lock\"") && gauge.ends_with(" 1"), "{gauge}");
        let is_shown = |page: &String| page.contains("\"has_overdue_partition\":true");
        until("the console", async || http_get(&console, "/api/v1/outboxes").await.filter(is_shown)).await;
        drop(publisher);

        // Five runs each watch the writers for five seconds, and then wait twice as long as the one before.
        publishers.push(stage.publisher(&raised));
        let is_attached = async || (stage.number(HAS_TOMORROW).await == 1).then_some(());
        within(Duration::from_secs(120), "the attach", is_attached).await;
        until("doctor to pass", async || stage.doctor(&[]).await.ok()).await;
    };
    let written = beside_writers(&stage, 5000, raise_the_limit).await;

    assert_eq!(stage.finish(publishers).await.ids.len(), written);
}

#[tokio::test]
async fn doctor_and_status_name_a_transaction_that_holds_the_watermark_back() {
    const NAME: &str = "application \"import\"";
    let stage = Stage::polling(testkit::kafka()).await;
    let append =
        format!("set application_name = import; begin; select outbox_append('a', '{}', '1')", stage.topic);
    let writer = stage.database.client().await;
    writer.batch_execute(&append).await.unwrap();
    stage.append(11_000, 50).await;
    stage.drain().await;

    until("the warning", async || stage.doctor(&[]).await.unwrap().contains(NAME).then_some(())).await;
    let status = run_to_end(&brewctl(), &["outbox", "status", "--url", &stage.database.url], &[]).await;
    assert!(String::from_utf8(status.stdout).unwrap().contains(NAME));

    // The watermark is still behind, but not because of this new transaction.
    writer.batch_execute(&format!("commit; {append}")).await.unwrap();
    assert!(!stage.doctor(&[]).await.unwrap().contains(NAME));
}

#[tokio::test]
async fn invalid_lock_settings_are_refused_by_name() {
    let stage = Stage::polling(testkit::kafka()).await;
    for (settings, named) in [
        (&[("BREW__UPKEEP__UTC_HOUR", "24")][..], "upkeep.utc_hour"),
        (&[("BREW__UPKEEP__UTC_HOUR", "3"), ("BREW__UPKEEP__DAYS_AHEAD", "1")], "upkeep.days_ahead"),
        (&[("BREW__UPKEEP__MAX_LOCK_TIMEOUT_MS", "0")], "upkeep.max_lock_timeout_ms"),
    ] {
        let report = stage.doctor(settings).await.unwrap_err();
        assert!(report.contains(named), "{report}");
    }
    stage.doctor(&[("BREW__UPKEEP__UTC_HOUR", "3")]).await.unwrap();
}
