//! Crashes a publisher at each fail point in the code that publishes a batch. `make test-faults` runs the same crashes
//! at random moments and with different numbers of publishers.

use nix::sys::signal::Signal;

use crate::common::{CRASH_POINTS, Repeats, Stage, crash_at, terminate};

#[tokio::test]
async fn polling_loses_no_event_if_the_publisher_crashes_at_any_step_of_a_batch() {
    for (point, repeats) in CRASH_POINTS {
        crash_at(&Stage::polling(testkit::kafka()).await, (point, 2), 2, repeats).await;
    }
}

/// With exactly-once delivery, a `read_committed` consumer never sees a duplicate.
#[tokio::test]
async fn exactly_once_sends_no_duplicates_if_the_publisher_crashes_at_any_step_of_a_batch() {
    let points = CRASH_POINTS.map(|(point, _)| point).into_iter().chain(["relay-progress-acked"]);
    for point in points {
        crash_at(&Stage::exactly_once(testkit::kafka()).await, (point, 2), 2, Repeats::None).await;
    }
}

/// Installs a deferred trigger that runs the SQL expression `action` only once. It does so during the commit of the
/// first transaction that marks rows as published.
async fn on_first_commit(stage: &Stage, action: &str) {
    let trigger = format!(
        "create sequence fuse;
         create function fuse() returns trigger language plpgsql as
             $$ begin if nextval('fuse') = 1 then perform {action}; end if; return null; end $$;
         do $$ declare leaf regclass; begin
             for leaf in select relid from pg_partition_tree('outbox') where isleaf loop
                 execute format('create constraint trigger fuse after update of published_at on %s
                     deferrable initially deferred for each row execute function fuse()', leaf);
             end loop; end $$;"
    );
    stage.database.client().await.batch_execute(&trigger).await.unwrap();
}

/// The publisher marks the rows as published, but Postgres terminates its session before the transaction commits.
#[tokio::test]
async fn publisher_sends_a_batch_again_if_the_transaction_that_marks_it_rolls_back() {
    let stage = Stage::polling(testkit::kafka()).await;
    stage.append(400, 50).await;
    on_first_commit(&stage, "pg_terminate_backend(pg_backend_pid())").await;
    let publisher = stage.publisher(&[]);
    stage.until_published().await;
    terminate(publisher).await;
    assert!(stage.assert_delivered().await.repeats > 0);
}

/// The publisher is killed during its commit. Postgres completes the commit, so nothing is sent again.
#[tokio::test]
async fn no_duplicates_are_sent_if_the_publisher_is_killed_during_its_postgres_commit() {
    let stage = Stage::polling(testkit::kafka()).await;
    stage.append(400, 50).await;
    on_first_commit(&stage, "pg_advisory_xact_lock(7)").await;
    let lock_holder = stage.database.client().await;
    lock_holder.batch_execute("select pg_advisory_lock(7)").await.unwrap();
    let publisher = stage.publisher(&[]);
    let committing = "select count(*) from pg_stat_activity
                       where datname = current_database() and wait_event = 'advisory'";
    testkit::until("the commit", async || (stage.number(committing).await == 1).then_some(())).await;
    publisher.signal(Signal::SIGKILL);
    assert!(!publisher.ended().await.success());
    lock_holder.batch_execute("select pg_advisory_unlock(7)").await.unwrap();
    stage.drain().await;
    assert_eq!(stage.assert_delivered().await.repeats, 0);
}
