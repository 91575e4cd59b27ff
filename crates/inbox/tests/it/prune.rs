//! Tests that pruning deletes old inbox rows, but never the row of an event that can still be redelivered.

use std::{
    collections::BTreeMap,
    io,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use inbox::{
    Error, Options, Session, check_retention, migrations, prune, run_pruner, status::consumer_status,
};
use sea_orm::TransactionTrait;
use testkit::TestDatabase;
use tokio_util::sync::CancellationToken;

use crate::{accept, envelope};

const DAY: Duration = Duration::from_secs(24 * 3600);
const DAY_MS: u64 = 24 * 3600 * 1000;

/// Inserts `count` inbox rows for `consumer` that are `days` days old. Their outbox ids start at `from`.
async fn insert_processed(database: &TestDatabase, consumer: &str, from: i64, count: i64, days: i64) {
    let sql = "insert into processed_outbox_ids (outbox_id, source, event_id, consumer, processed_at)
               select id, 'a', lpad(to_hex(id), 32, '0')::uuid, $1, now() - make_interval(days => $4::int)
                 from generate_series($2::bigint, $2 + $3::bigint - 1) as id";
    let days = i32::try_from(days).unwrap();
    database.client().await.execute(sql, &[&consumer, &from, &count, &days]).await.unwrap();
}

fn options() -> Options {
    Options {
        retention_ms: 3 * DAY_MS,
        longest_replay_ms: DAY_MS,
        prune_every_ms: 10.try_into().unwrap(),
        prune_chunk_rows: 10,
    }
}

#[tokio::test]
async fn prune_deletes_only_expired_rows_that_belong_to_the_given_consumer() {
    let database = testkit::database(migrations()).await;
    let pool = database.pool().await;
    insert_processed(&database, "c", 1, 25, 8).await;
    insert_processed(&database, "c", 101, 5, 6).await;
    insert_processed(&database, "d", 1, 7, 8).await;
    // Record how many rows each statement deletes. The limit is 10, so 25 rows take three statements.
    let client = database.client().await;
    client
        .batch_execute(
            "create table chunks (deleted bigint);
             create function note() returns trigger language plpgsql as
                 $$ begin insert into chunks select count(*) from gone; return null; end $$;
             create trigger note after delete on processed_outbox_ids
                 referencing old table as gone for each statement execute function note()",
        )
        .await
        .unwrap();
    assert_eq!(prune(&pool, "c", 7 * DAY, 10).await.unwrap(), 25);
    assert_eq!(database.number("select max(deleted) from chunks").await, 10);
    assert_eq!(database.number("select count(*) from processed_outbox_ids where consumer = 'c'").await, 5);
    assert_eq!(database.number("select count(*) from processed_outbox_ids where consumer = 'd'").await, 7);
    assert_eq!(prune(&pool, "c", 7 * DAY, 10).await.unwrap(), 0);

    // An event whose inbox row was retained is still a duplicate. An event whose row was pruned counts as new again.
    // That is why a row may be pruned only when Kafka can no longer deliver its event.
    let tx = pool.begin().await.unwrap();
    assert_eq!(accept(&tx, "c", &[&envelope(101, "a", 101), &envelope(1, "a", 1)]).await, [false, true]);
}

#[tokio::test]
async fn concurrent_pruners_skip_locked_rows_instead_of_waiting_for_them() {
    let database = testkit::database(migrations()).await;
    let pool = database.pool().await;
    insert_processed(&database, "c", 1, 1000, 8).await;
    // Another session locks the oldest rows. The pruners must skip them instead of waiting.
    let mut other_session = database.client().await;
    let held = other_session.transaction().await.unwrap();
    held.batch_execute("select from processed_outbox_ids where outbox_id <= 3 for update").await.unwrap();
    let both = async { tokio::join!(prune(&pool, "c", DAY, 7), prune(&pool, "c", DAY, 7)) };
    let (one, two) = tokio::time::timeout(Duration::from_secs(20), both)
        .await
        .expect("the pruners must not wait for a lock");
    assert_eq!(one.unwrap() + two.unwrap(), 997);
    held.rollback().await.unwrap();
    assert_eq!(prune(&pool, "c", DAY, 7).await.unwrap(), 3);
}

#[tokio::test]
async fn prune_query_uses_the_processed_at_index_instead_of_a_sequential_scan() {
    let database = testkit::database(migrations()).await;
    insert_processed(&database, "c", 1, 20_000, 2).await;
    insert_processed(&database, "d", 1, 20_000, 9).await;
    let client = database.client().await;
    client.batch_execute("analyze processed_outbox_ids").await.unwrap();
    let sql = format!("explain {}", include_str!("../../sql/prune.sql"))
        .replace(":is_not_waiting", "true")
        .replace("$1", "'c'")
        .replace("$2", "86400000")
        .replace("$3", "1000");
    let plan = client.query(&sql, &[]).await.unwrap();
    let plan: Vec<&str> = plan.iter().map(|row| row.get(0)).collect();
    let plan = plan.join("\n");
    assert!(plan.contains("processed_outbox_ids_processed_at"), "{plan}");
    assert!(plan.contains("Tid Scan") && !plan.contains("Seq Scan"), "{plan}");
}

#[tokio::test]
async fn inbox_retention_must_exceed_topic_retention_plus_longest_replay_ms() {
    let topics = |topic_ms: Option<u64>| BTreeMap::from([("orders".to_owned(), topic_ms)]);
    let response = |topic_ms: Option<u64>| move || std::future::ready(Ok::<_, io::Error>(topics(topic_ms)));
    // The inbox's retention is three days and `longest_replay_ms` is one day, so the topic's retention must be under
    // two days.
    assert!(check_retention(&options(), response(Some(2 * DAY_MS - 1))).await.unwrap());
    for topic_ms in [Some(2 * DAY_MS), Some(u64::MAX), None] {
        let message = check_retention(&options(), response(topic_ms)).await.unwrap_err().to_string();
        assert!(message.contains("`inbox.retention_ms` is 259200000"), "{message}");
        assert!(message.contains("`retention.ms` and `segment.ms` of topic `orders`"), "{message}");
        assert!(message.contains("`inbox.longest_replay_ms` (86400000)"), "{message}");
    }
    let never_prunes = Options { retention_ms: 0, ..options() };
    assert!(check_retention(&never_prunes, response(None)).await.unwrap());
    let unreachable = || std::future::ready(Err(io::Error::other("broker unreachable")));
    assert!(!check_retention(&options(), unreachable).await.unwrap());
}

/// Returns a stub that reports the given topic retentions, one per call, and then repeats the last one. For `None`, the
/// stub returns an error.
fn retention_stub(
    retentions: &[Option<u64>],
) -> impl Fn() -> std::future::Ready<io::Result<BTreeMap<String, Option<u64>>>> {
    let (retentions, calls) = (retentions.to_vec(), AtomicUsize::new(0));
    move || {
        let call = calls.fetch_add(1, Relaxed).min(retentions.len() - 1);
        let response = retentions[call].map(|ms| BTreeMap::from([("orders".to_owned(), Some(ms))]));
        std::future::ready(response.ok_or_else(|| io::Error::other("broker unreachable")))
    }
}

/// The retention check does not pass while a topic's retention is unknown, or while it exceeds the inbox's retention.
#[tokio::test]
async fn pruner_deletes_nothing_until_the_retention_check_passes() {
    let database = testkit::database(migrations()).await;
    insert_processed(&database, "c", 1, 25, 8).await;
    let left = "select count(*) from processed_outbox_ids";

    // The broker is unreachable at first. It then reports a topic retention of nine days, which exceeds the inbox's
    // three days. The pruner returns an error.
    let token = CancellationToken::new();
    let late = retention_stub(&[None, Some(9 * DAY_MS)]);
    let result = run_pruner(database.pool().await, "c", options(), late, false, token.clone()).await;
    assert!(matches!(result, Err(Error::Forgets { .. })), "{result:?}");
    assert_eq!(database.number(left).await, 25);

    // The topic's retention is raised above the inbox's while the service runs, and then lowered again. The pruner must
    // keep running, and prune once the topic's retention is short enough.
    let altered = retention_stub(&[Some(9 * DAY_MS), None, Some(DAY_MS)]);
    let task = tokio::spawn(run_pruner(database.pool().await, "c", options(), altered, true, token.clone()));
    testkit::until("the old rows to be pruned", async || (database.number(left).await == 0).then_some(()))
        .await;
    token.cancel();
    task.await.unwrap().unwrap();
}

#[tokio::test]
async fn both_pruners_keep_the_id_of_a_waiting_event() {
    let database = testkit::database(migrations()).await;
    let pool = database.pool().await;
    let two_old_ids = "select inbox_accept('c', 'waits'), inbox_accept('c', 'other');
                       update processed_outbox_ids set processed_at = now() - interval '1 year'";
    database
        .execute(
            "insert into inbox_waiting (consumer, topic, partition, generation, record_offset, origin_offset, digest,
                                        event_id, header_names, header_values, bytes, holds_key)
             values ('c', 't', 0, 'epoch', 0, 0, '', inbox_event_uuid('waits'), '{}', '{}', 0, false)",
        )
        .await;

    database.execute(two_old_ids).await;
    assert_eq!(prune(&pool, "c", 7 * DAY, 10).await.unwrap(), 1);
    database.execute(two_old_ids).await;
    assert_eq!(database.number("select inbox_prune('c', '7 days')").await, 1);
}

#[tokio::test]
async fn pruner_stores_why_it_cannot_prune_unless_ids_are_kept_on_purpose() {
    let database = testkit::database(migrations()).await;
    insert_processed(&database, "c", 1, 1, 8).await;
    database
        .execute(
            "insert into inbox_offsets values ('c', 'c', 'orders', 0, 1);
             create table referrer (outbox_id bigint, source text, event_id uuid, consumer text,
                                    foreign key (outbox_id, source, event_id, consumer)
                                         references processed_outbox_ids);
             insert into referrer select outbox_id, source, event_id, consumer from processed_outbox_ids",
        )
        .await;
    let client = database.client().await;

    let keep_forever = Options { retention_ms: 0, ..options() };
    for (options, topic_ms, expected) in [
        (options(), Some(9 * DAY_MS), Some("raise inbox.retention_ms")),
        (options(), None, Some("DescribeConfigs")),
        (keep_forever, None, None),
        (options(), Some(DAY_MS), Some("violates foreign key constraint")),
    ] {
        let retentions = [topic_ms];
        let pruner = run_pruner(
            database.pool().await,
            "c",
            options,
            retention_stub(&retentions),
            true,
            CancellationToken::new(),
        );
        let is_reported = async || {
            let problem = consumer_status(Session::new(&client, "c")).await.unwrap().pruning_problem;
            let is_expected =
                expected.map_or(problem.is_none(), |text| problem.is_some_and(|found| found.contains(text)));
            is_expected.then_some(())
        };
        tokio::select! {
            ended = pruner => panic!("{ended:?}"),
            () = testkit::until(expected.unwrap_or("no problem"), is_reported) => {}
        }
    }
}
