//! Tests how overdue partition maintenance is reported, and when it locks the outbox.

use std::time::Duration;

use outbox::{
    admin::finding::Selection,
    maintenance::{MaintenanceOptions, MaintenanceReport, Overdue, maintain_partitions, overdue_partitions},
    migrations,
};
use testkit::TestDatabase;

const RETENTION: Duration = Duration::from_secs(48 * 3600);
const OPTIONS: MaintenanceOptions = MaintenanceOptions {
    days_ahead: 2,
    retention: Some(RETENTION),
    lock_timeout: Duration::from_millis(100),
    max_lock_timeout: Duration::from_millis(400),
    utc_hour: None,
    statement_timeout: Duration::from_secs(10),
};

/// Creates an outbox with one published row in each of the first `days` partitions of 2020.
async fn with_old_partitions(days: i32) -> TestDatabase {
    let database = testkit::database(migrations("shop")).await;
    let rows = format!(
        "insert into outbox (aggregate_id, topic, payload, created_at, published_at)
         select 'a', 't', '1', day, day from generate_series('2020-01-01Z', '2020-01-0{days}Z', interval '1 day') day"
    );
    database.execute(&rows).await;

    let keep_all = MaintenanceOptions { retention: None, lock_timeout: Duration::from_secs(60), ..OPTIONS };
    maintain_partitions(&mut database.client().await, keep_all).await.unwrap();
    database
}

async fn run(database: &TestDatabase, options: MaintenanceOptions) -> MaintenanceReport {
    maintain_partitions(&mut database.client().await, options).await.unwrap()
}

async fn overdue(database: &TestDatabase, retention: Option<Duration>) -> Vec<String> {
    let found = overdue_partitions(&database.client().await, retention).await.unwrap();
    let describe = |one: &Overdue| {
        format!("{} {} {}", one.work(), one.cause(), one.finding(false).display(&Selection::default()))
    };
    found.iter().map(describe).collect()
}

#[tokio::test]
async fn each_overdue_partition_has_its_cause_and_data_that_is_kept_on_purpose_has_none() {
    let database = with_old_partitions(4).await;
    assert!(overdue(&database, None).await.is_empty());
    assert!(overdue(&database, Some(Duration::MAX)).await.is_empty());
    let untried = overdue(&database, Some(RETENTION)).await;
    assert!(untried.len() == 4 && untried[0].starts_with("drop not_run warning"), "{untried:?}");

    database
        .execute(
            "update outbox_control set keep_through_id = 1;
             update outbox set published_at = now() where id = 2;
             update outbox set published_at = null, parked_at = now() where id = 3;
             create view archive as table outbox_20200104",
        )
        .await;
    run(&database, OPTIONS).await;

    let found = overdue(&database, Some(RETENTION)).await;
    let [parked, viewed] = found.as_slice() else { panic!("{found:?}") };
    assert!(
        parked.starts_with("drop unpublished_rows PROBLEM") && parked.contains("outbox_20200103"),
        "{parked}"
    );
    assert!(viewed.starts_with("drop error PROBLEM") && viewed.contains("depend on it"), "{viewed}");
}

#[tokio::test]
async fn lock_timeout_ends_the_run_and_a_lasting_holder_is_named() {
    let database = with_old_partitions(3).await;
    let holder = database.client().await;
    holder
        .batch_execute("set application_name = backup; begin; lock outbox in access share mode")
        .await
        .unwrap();

    let first = run(&database, OPTIONS).await;
    assert_eq!(first.left, [("outbox_20200101".to_owned(), "lock timeout".to_owned())]);

    run(&database, OPTIONS).await;
    let found = overdue(&database, Some(RETENTION)).await;
    assert_eq!(found.len(), 3);
    for text in ["drop lock PROBLEM", "application \"backup\"", "upkeep.max_lock_timeout_ms"] {
        assert!(found.iter().all(|one| one.contains(text)), "{found:?}");
    }

    holder.batch_execute("commit").await.unwrap();
    assert_eq!(run(&database, OPTIONS).await.pruned.len(), 3);
    assert!(overdue(&database, Some(RETENTION)).await.is_empty());
}

#[tokio::test]
async fn outbox_is_locked_only_in_the_chosen_hour_unless_today_has_no_partition() {
    let database = with_old_partitions(1).await;
    let in_hours = async |hours: i64| {
        let now = database.number("select extract(hour from now() at time zone 'UTC')::bigint").await;
        MaintenanceOptions { utc_hour: Some(u8::try_from((now + hours) % 24).unwrap()), ..OPTIONS }
    };

    assert_eq!(run(&database, in_hours(12).await).await, MaintenanceReport::default());
    // The hour can end during an attempt.
    testkit::until("the drop", async || run(&database, in_hours(0).await).await.pruned.pop()).await;

    database.drop_days().await;
    assert_eq!(run(&database, in_hours(12).await).await.made.len(), 3);
}

#[tokio::test]
async fn step_that_fails_after_a_long_wait_does_not_block_the_writers_again() {
    let database = with_old_partitions(1).await;
    database.execute("create view archive as table outbox_20200101").await;
    let holder = database.client().await;
    holder.batch_execute("begin; lock outbox in access share mode").await.unwrap();
    assert_eq!(run(&database, OPTIONS).await.left[0].1, "lock timeout");

    holder.batch_execute("commit").await.unwrap();
    assert!(run(&database, OPTIONS).await.left[0].1.ends_with("depend on it"));

    database
        .execute(
            "create table outbox_20200102 partition of outbox for values from ('2020-01-02Z') to ('2020-01-03Z')",
        )
        .await;
    let report = run(&database, OPTIONS).await;
    let reason = &report.left[0].1;
    assert!(reason.contains("depend on it") && reason.contains("once an hour"), "{reason}");
    assert_eq!(report.pruned, [("outbox_20200102".to_owned(), 0)]);
}

#[tokio::test]
async fn expired_partitions_share_one_lock_even_if_some_cannot_be_dropped() {
    let database = with_old_partitions(9).await;
    let record_transactions = "
        alter table outbox_prunes add column transaction xid8 default pg_current_xact_id();
        create view archive as table outbox_20200104";
    database.execute(record_transactions).await;
    let reader = database.client().await;
    reader.batch_execute("begin; lock outbox_20200106 in access share mode").await.unwrap();

    let report = run(&database, OPTIONS).await;

    assert_eq!(report.pruned.len(), 7);
    assert_eq!(
        Vec::from_iter(report.left.iter().map(|(table, _)| table)),
        ["outbox_20200104", "outbox_20200106"]
    );
    assert_eq!(database.number("select count(*) from outbox").await, 2);
    assert_eq!(database.number("select count(distinct transaction) from outbox_prunes").await, 1);
}
