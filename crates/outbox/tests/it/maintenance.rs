//! Tests of partition maintenance, which creates daily partitions in advance and moves rows out of the default
//! partition. Maintenance also prunes old partitions. It drops a partition only if every row in it was published or
//! discarded more than the retention period ago.
//!
//! A *claim* is the transaction in which a publisher fetches and marks one batch of rows.

use std::time::Duration;

use database::Decider;
use outbox::{
    Claim, Session,
    admin::Selection,
    maintenance::{MaintenanceOptions, MaintenanceReport, maintain_partitions},
    migrations,
};
use testkit::{TestDatabase, session_options, settle_all};
use tokio_postgres::Client;

use crate::claims::{ALL_ROWS, claim_pending};

const HOUR: Duration = Duration::from_secs(3600);
const OPTIONS: MaintenanceOptions = MaintenanceOptions {
    days_ahead: 2,
    retention: Some(Duration::from_secs(48 * 3600)),
    lock_timeout: Duration::from_millis(100),
    max_lock_timeout: Duration::ZERO,
    utc_hour: None,
    statement_timeout: Duration::from_secs(10),
};
const WRITE: &str = "insert into outbox (aggregate_id, topic, payload, created_at, published_at)
                     select 'a-' || n % 9, 't', jsonb_build_object('n', n), now() - $1::text::interval,
                            now() - $2::text::interval
                       from generate_series(1, $3::int) n";

/// Creates an outbox without daily partitions, as if no publisher had run for days.
async fn outbox() -> (TestDatabase, Client) {
    let database = testkit::database(migrations("shop")).await;
    database.drop_days().await;
    let client = database.client().await;
    (database, client)
}

/// Inserts `rows` rows. `created` and `published` say how long ago the rows were created and published, as Postgres
/// intervals. If `published` is `None`, the rows are pending.
async fn write(client: &Client, created: &str, published: Option<&str>, rows: i32) {
    client.execute(WRITE, &[&created, &published, &rows]).await.unwrap();
}

async fn maintain(client: &mut Client) -> MaintenanceReport {
    maintain_partitions(client, OPTIONS).await.unwrap()
}

async fn claim_all(session: &mut Session) -> Claim<'_> {
    claim_pending(session, ALL_ROWS).await
}

/// Asserts that the rows in the outbox and the pruned rows counted in `outbox_prunes` add up to `written`.
async fn assert_no_row_lost(database: &TestDatabase, written: i64) {
    let stored = database.number("select count(*) from outbox").await;
    let pruned = database.number("select coalesce(sum(rows), 0)::bigint from outbox_prunes").await;
    assert_eq!(stored + pruned, written, "{stored} stored, {pruned} pruned");
}

#[tokio::test]
async fn newly_migrated_outbox_already_has_its_daily_partitions() {
    let database = testkit::database_without_template(migrations("shop")).await;
    let mut client = database.client().await;
    let first = maintain(&mut client).await;
    // Maintenance creates one more partition if midnight has passed since the migration.
    assert!(first.made.len() <= 1 && first.moved == 0, "{first:?}");
    for created in ["0", "-1 day", "-47 hours"] {
        write(&client, created, None, 1).await;
    }
    assert_eq!(database.number("select count(*) from outbox_default").await, 0);
}

#[tokio::test]
async fn maintenance_moves_rows_from_the_default_partition_into_new_daily_partitions() {
    let (database, mut client) = outbox().await;
    write(&client, "0", None, 100).await;
    write(&client, "30 days", Some("1 hour"), 10).await;
    write(&client, "-1 day", None, 1).await;
    // This row is dated 50 days in the future, far beyond `days_ahead`. It must get a daily partition too.
    write(&client, "-50 days", None, 1).await;

    let first = maintain(&mut client).await;
    assert_eq!((first.made.len(), first.moved, first.left), (5, 112, vec![]));
    assert_eq!(database.number("select count(*) from outbox_default").await, 0);
    assert_eq!(maintain(&mut client).await, MaintenanceReport::default(), "a second run has nothing to do");
    let no_room = "select count(*) from pg_class k join pg_inherits i on i.inhrelid = k.oid
                    where i.inhparent = 'outbox'::regclass and k.reloptions is distinct from array['fillfactor=48']";
    assert_eq!(database.number(no_room).await, 0, "every partition leaves room for HOT marks");
    assert_no_row_lost(&database, 112).await;

    write(&client, "0", None, 1).await;
    assert_eq!(database.number("select count(*) from outbox_default").await, 0);
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let claim = claim_all(&mut session).await;
    assert_eq!(claim.len(), 103, "all pending rows are found in the partitions");
    assert_eq!(settle_all(claim).await, 103);
}

/// Maintenance first creates a day's table, and may attach it as a partition much later. A migration that runs between
/// these two steps must also alter the unattached table.
#[tokio::test]
async fn partition_table_created_before_a_migration_can_be_attached_after_the_migration() {
    let mut before = migrations("shop");
    before.pop();
    let database = testkit::database_without_template(before).await;
    let mut client = database.client().await;
    let create_table = "
        do $$
        declare
            first timestamptz := date_trunc('day', now() - interval '30 days', 'UTC');
            day   text := 'outbox_' || to_char(first at time zone 'UTC', 'YYYYMMDD');
        begin
            execute format('create table %I (like outbox including all, constraint %I check (
                                created_at >= %L and created_at < %L)) with (fillfactor = 48)',
                           day, day || '_day', first, first + interval '1 day');
        end $$";
    client.batch_execute(create_table).await.unwrap();
    database::migrate(&database.pool().await, migrations("shop")).await.unwrap();
    write(&client, "30 days", None, 3).await;
    let run = maintain(&mut client).await;
    assert!(run.moved == 3 && run.left.is_empty(), "{run:?}");
    assert_eq!(database.number("select count(*) from outbox_default").await, 0);
}

/// The default partition grows large after days without a publisher. Maintenance must shrink it first, because
/// attaching a partition scans the whole default partition and blocks other sessions during the scan.
#[tokio::test]
async fn maintenance_empties_a_large_default_partition_in_chunks_once_most_rows_are_published() {
    let (database, mut client) = outbox().await;
    for created in ["2 days", "1 day", "0"] {
        write(&client, created, None, 7000).await;
    }
    let first = maintain(&mut client).await;
    assert!(first.made.is_empty() && first.moved == 0, "{first:?}");
    assert!(first.left.len() == 1 && first.left[0].1.contains("21000 unpublished row(s)"), "{first:?}");

    let publish =
        "update outbox set published_at = now() where id % 3 > 0 or created_at < now() - interval '1 hour'";
    client.execute(publish, &[]).await.unwrap();
    // The attach could not get its locks, because a publisher's transaction (the claim) is open. No row is moved.
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let claim = claim_all(&mut session).await;
    let second = maintain(&mut client).await;
    assert_eq!((second.made.len(), second.moved, second.left.len()), (0, 0, 1), "{second:?}");
    assert_no_row_lost(&database, 21_000).await;
    drop(claim);
    drop(session);
    let file = "select pg_relation_filenode('outbox_default')::bigint";
    let large_file = database.number(file).await;
    // Use a long lock timeout, because autovacuum may hold a lock on the table.
    let third =
        maintain_partitions(&mut client, MaintenanceOptions { lock_timeout: HOUR, ..OPTIONS }).await.unwrap();
    assert_eq!((third.made.len(), third.moved, third.left), (5, 21_000, vec![]));
    // Its new size depends on which deleted rows the server's other transactions can still see.
    assert_ne!(
        database.number(file).await,
        large_file,
        "the default partition is rewritten without its empty pages"
    );
    assert_eq!(database.number("select count(*) from outbox where published_at is null").await, 2334);
    assert_no_row_lost(&database, 21_000).await;
}

/// `pg_dump` takes its snapshot before it locks the tables, so a whole attach can run in between.
#[tokio::test]
async fn dump_that_starts_before_an_attach_has_every_row() {
    for rows in [10, 21_000] {
        let (database, mut client) = outbox().await;
        write(&client, "0", Some("0"), rows).await;
        let dump = database.client().await;
        dump.batch_execute("begin isolation level repeatable read; select 1").await.unwrap();

        let patient = MaintenanceOptions { lock_timeout: HOUR, ..OPTIONS };
        let report = maintain_partitions(&mut client, patient).await.unwrap();
        assert!(!report.made.is_empty() && report.left.is_empty(), "{report:?}");

        let dumped: i64 = dump.query_one("select count(*) from outbox_default", &[]).await.unwrap().get(0);
        assert_eq!(dumped, i64::from(rows));
    }
}

async fn republish_all(client: &mut Client) -> Result<i64, outbox::Error> {
    outbox::admin::republish(client, &Selection::default(), Decider { who: "test", why: "test" }).await
}

#[tokio::test]
async fn rows_return_to_the_outbox_if_their_table_cannot_be_attached() {
    let (database, mut client) = outbox().await;
    let overlap = "
        create table evening partition of outbox for values from ('2020-01-05 18:00Z') to ('2020-01-06Z');
        insert into outbox (aggregate_id, topic, payload, created_at, published_at)
        select 'a', 't', '1', '2020-01-05Z', now() from generate_series(1, 21000)";
    client.batch_execute(overlap).await.unwrap();
    let patient = MaintenanceOptions { lock_timeout: HOUR, ..OPTIONS };

    let first = maintain_partitions(&mut client, patient).await.unwrap();
    assert!(first.made.len() == 3 && first.left[0].1.contains("would overlap"), "{first:?}");
    assert_no_row_lost(&database, 21_000).await;

    let second = maintain_partitions(&mut client, patient).await.unwrap();
    assert!(
        second.left[0].1.contains("once an hour") && second.left[0].1.contains("would overlap"),
        "{second:?}"
    );
    assert_eq!(republish_all(&mut client).await.unwrap(), 21_000);
}

#[tokio::test]
async fn republish_refuses_during_a_move_and_finds_every_row_after_its_interruption() {
    let (database, mut client) = outbox().await;
    write(&client, "0", Some("0"), 21_000).await;
    let mut operator = database.client().await;
    // The move stops at the last row. This lock does not conflict with the test of the attach's locks.
    let pause_move = "
        create function pause() returns trigger language plpgsql as
            'begin perform pg_advisory_xact_lock(1); return old; end';
        create trigger pause before delete on outbox_default
           for each row when (old.id = 21000) execute function pause();
        select pg_advisory_lock(1)";
    operator.batch_execute(pause_move).await.unwrap();

    let patient = MaintenanceOptions { lock_timeout: HOUR, ..OPTIONS };
    let (interrupted, ()) = tokio::join!(maintain_partitions(&mut client, patient), async {
        let mover = "from pg_stat_activity where wait_event = 'advisory' and datname = current_database()";
        testkit::until("the move", async || {
            (database.number(&format!("select count(*) {mover}")).await == 1).then_some(())
        })
        .await;
        let refusal = republish_all(&mut operator).await.unwrap_err();
        assert!(refusal.to_string().contains("finish moving"), "{refusal}");
        database.execute(&format!("select pg_terminate_backend(pid, 30000) {mover}")).await;
    });
    assert!(interrupted.is_err());
    assert!(republish_all(&mut operator).await.is_err());

    operator.batch_execute("begin; select from outbox").await.unwrap();
    let blocked = maintain(&mut database.client().await).await;
    assert!(blocked.made.is_empty(), "{blocked:?}");
    operator.batch_execute("commit").await.unwrap();
    assert_eq!(republish_all(&mut operator).await.unwrap(), 21_000);
}

/// A row has expired if it was published or discarded more than the retention period ago.
#[tokio::test]
async fn partition_is_pruned_only_when_all_its_rows_have_expired() {
    let (database, mut client) = outbox().await;
    write(&client, "10 days", Some("9 days"), 50).await;
    write(&client, "11 days", Some("9 days"), 50).await;
    write(&client, "11 days", Some("1 day"), 1).await;
    write(&client, "12 days", Some("9 days"), 50).await;
    write(&client, "12 days", None, 1).await;
    write(&client, "13 days", Some("9 days"), 50).await;
    let parked = "update outbox set published_at = null, parked_at = now(), last_error = 'x'
                   where id = (select max(id) from outbox)";
    client.execute(parked, &[]).await.unwrap();
    write(&client, "0", Some("0"), 7).await;

    let run = maintain(&mut client).await;
    assert_eq!(run.pruned.iter().map(|(_, rows)| *rows).collect::<Vec<_>>(), [50]);
    assert_no_row_lost(&database, 209).await;
    for statement in [
        "update outbox set published_at = now() - interval '3 days' where published_at is null and parked_at is null",
        "update outbox set parked_at = null, discarded_at = now() - interval '3 days' where parked_at is not null",
        "update outbox set published_at = now() - interval '3 days' where published_at > now() - interval '2 days'
            and created_at < now() - interval '2 days'",
    ] {
        client.execute(statement, &[]).await.unwrap();
        assert_eq!(maintain(&mut client).await.pruned.len(), 1, "{statement}");
    }
    assert_no_row_lost(&database, 209).await;
    assert_eq!(database.number("select count(*) from outbox").await, 7);
}

/// Pruning finds that an old partition can be dropped. Before pruning gets the lock, a writer commits a new row into
/// that partition.
#[tokio::test]
async fn partition_is_not_pruned_if_it_receives_a_row_just_before_it_is_locked() {
    let (database, mut client) = outbox().await;
    write(&client, "10 days", Some("9 days"), 5).await;
    let none = MaintenanceOptions { retention: None, ..OPTIONS };
    maintain_partitions(&mut client, none).await.unwrap();

    // This open transaction prevents pruning from locking the table. It holds no snapshot, so it does not block the
    // index build that pruning runs first.
    let mut other = database.client().await;
    let reader = other.transaction().await.unwrap();
    reader.batch_execute("select from outbox").await.unwrap();
    let timed_out = maintain(&mut client).await;
    assert_eq!((timed_out.pruned.len(), timed_out.left.len()), (0, 1), "{timed_out:?}");
    reader.rollback().await.unwrap();

    let mut writer = database.client().await;
    let late = writer.transaction().await.unwrap();
    late.execute(WRITE, &[&"10 days", &None::<&str>, &1]).await.unwrap();
    // Pruning checks the partition before it takes the lock, and that check cannot see the uncommitted row. Pruning
    // therefore goes on, and waits for the writer to release its lock.
    let long_timeout = MaintenanceOptions { lock_timeout: HOUR, ..OPTIONS };
    let waiting = tokio::spawn(async move { maintain_partitions(&mut client, long_timeout).await });
    let blocked = "select count(*) from pg_stat_activity
                    where wait_event_type = 'Lock' and query like 'set local enable_seqscan%'
                      and datname = current_database()";
    testkit::until("pruning to wait for the lock", async || {
        (database.number(blocked).await == 1).then_some(())
    })
    .await;
    late.commit().await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap().pruned, [], "the late row is seen under the lock");
    assert_no_row_lost(&database, 6).await;
    assert_eq!(database.number("select count(*) from outbox where published_at is null").await, 1);
}

#[tokio::test]
async fn maintenance_postpones_moving_rows_between_partitions_while_a_publisher_holds_a_lock() {
    let (database, mut client) = outbox().await;
    write(&client, "0", None, 10).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let claim = claim_all(&mut session).await;

    let run = maintain(&mut client).await;
    assert!(run.moved == 0 && run.left.iter().any(|(_, why)| why == "lock timeout"), "{run:?}");
    write(&client, "0", None, 1).await;
    assert_eq!(settle_all(claim).await, 10);
    assert_eq!(maintain(&mut client).await.moved, 11);
    assert_no_row_lost(&database, 11).await;
}

/// A claim and partition maintenance must not deadlock, however long the claim stays open.
#[tokio::test]
async fn claim_can_mark_its_rows_while_maintenance_waits_to_attach_a_partition() {
    let (database, mut client) = outbox().await;
    write(&client, "0", None, 10).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let claim = claim_all(&mut session).await;
    let long_timeout = MaintenanceOptions { lock_timeout: HOUR, statement_timeout: HOUR, ..OPTIONS };
    let maintenance = tokio::spawn(async move { maintain_partitions(&mut client, long_timeout).await });
    let waits = "select count(*) from pg_stat_activity
                  where wait_event_type = 'Lock' and datname = current_database()";
    testkit::until("maintenance to wait for the lock", async || {
        (database.number(waits).await == 1).then_some(())
    })
    .await;
    assert_eq!(settle_all(claim).await, 10);
    let report = maintenance.await.unwrap().unwrap();
    assert_eq!((report.made.len(), report.left), (3, vec![]));
    assert_no_row_lost(&database, 10).await;
}

/// An insert that starts while its day's partition is being attached must not be routed to the default partition.
#[tokio::test]
async fn an_insert_succeeds_while_its_partition_is_being_attached() {
    let (database, mut client) = outbox().await;
    write(&client, "0", None, 1).await;
    let mut other = database.client().await;
    let holder = other.transaction().await.unwrap();
    holder.batch_execute("lock table outbox_default in share mode").await.unwrap();

    let long_timeout = MaintenanceOptions { lock_timeout: HOUR, ..OPTIONS };
    let maintenance = tokio::spawn(async move { maintain_partitions(&mut client, long_timeout).await });
    let waiting = async |count| {
        let blocked = "select count(*) from pg_stat_activity
                        where wait_event_type = 'Lock' and datname = current_database()";
        testkit::until("lock waits", async || (database.number(blocked).await == count).then_some(())).await;
    };
    waiting(1).await;
    let writer = database.client().await;
    let writing = tokio::spawn(async move { write(&writer, "0", None, 1).await });
    waiting(2).await;
    holder.rollback().await.unwrap();
    assert_eq!(maintenance.await.unwrap().unwrap().made.len(), 3);
    writing.await.unwrap();
    assert_eq!(database.number("select count(*) from outbox_default").await, 0);
    assert_no_row_lost(&database, 2).await;
}

#[tokio::test]
async fn poll_finds_rows_that_maintenance_is_moving_out_of_the_default_partition() {
    let (database, mut client) = outbox().await;
    write(&client, "0", None, 1).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let reader = database.client().await;
    reader.batch_execute("begin; lock table outbox_default in access share mode").await.unwrap();
    let waiting = async |count| {
        let sql = "select count(*) from pg_stat_activity
                    where datname = current_database() and wait_event = 'relation'";
        testkit::until("lock waits", async || (database.number(sql).await == count).then_some(())).await;
    };

    let (report, shards, ()) = tokio::join!(
        maintain_partitions(&mut client, MaintenanceOptions { lock_timeout: HOUR, ..OPTIONS }),
        async {
            waiting(1).await;
            session.poll().await.map(|pending| pending.shards)
        },
        async {
            waiting(2).await;
            reader.batch_execute("commit").await.unwrap();
        }
    );
    assert_eq!(report.unwrap().moved, 1);
    assert_eq!(shards.unwrap().len(), 1);
}

/// The session's default isolation level is repeatable read or serializable. At those levels, a snapshot from before
/// the wait would not show the row.
#[tokio::test]
async fn maintenance_does_not_lose_a_row_that_commits_while_maintenance_waits_for_a_lock() {
    for level in ["repeatable read", "serializable"] {
        let (database, mut client) = outbox().await;
        client.batch_execute(&format!("set default_transaction_isolation = '{level}'")).await.unwrap();
        let writer = database.client().await;
        writer.batch_execute("begin").await.unwrap();
        write(&writer, "0", None, 1).await;
        let commit = async {
            let waits = "select count(*) from pg_stat_activity
                          where wait_event_type = 'Lock' and datname = current_database()";
            testkit::until("the lock wait", async || (database.number(waits).await == 1).then_some(())).await;
            writer.batch_execute("commit").await.unwrap();
        };
        let (report, ()) = tokio::join!(
            maintain_partitions(&mut client, MaintenanceOptions { lock_timeout: HOUR, ..OPTIONS }),
            commit
        );
        assert_eq!(report.unwrap().made.len(), 3);
        assert_no_row_lost(&database, 1).await;
    }
}

#[tokio::test]
async fn maintenance_continues_with_other_partitions_if_one_cannot_be_attached_or_dropped() {
    let (database, mut client) = outbox().await;
    for day in ["2020-01-01", "2020-01-02"] {
        let old = format!("insert into outbox values (default, 'a', 't', '1', '{day}', '{day}')");
        client.batch_execute(&old).await.unwrap();
    }
    maintain_partitions(&mut client, MaintenanceOptions { retention: None, ..OPTIONS }).await.unwrap();
    let obstacles = "
        create view archive as table outbox_20200101;
        create table outbox_20200103 (note text);
        create table evening partition of outbox for values from ('2020-01-05 18:00') to ('2020-01-06');
        insert into outbox values (default, 'a', 't', '1', '2020-01-05');
        insert into outbox values (default, 'a', 't', '1', '2020-01-03'), (default, 'a', 't', '1', '2020-01-04')";
    client.batch_execute(obstacles).await.unwrap();

    let run = maintain(&mut client).await;
    let left: Vec<&str> = run.left.iter().map(|(table, _)| table.as_str()).collect();
    assert_eq!(left, ["outbox_20200103", "outbox_20200105", "outbox_20200101"], "{run:?}");
    assert_eq!(run.made, ["outbox_20200104"]);
    assert_eq!(run.pruned, [("outbox_20200102".to_owned(), 1)]);
    assert_no_row_lost(&database, 5).await;
}
