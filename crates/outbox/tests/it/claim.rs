//! Tests of claims and watermarks. A *claim* is a transaction that locks whole shards exclusively and fetches their
//! pending rows. It marks only the acknowledged rows as published. A shard's *watermark* is the id above which a claim
//! looks for pending rows.

use std::time::Duration;

use outbox::{Claim, Session, Settlement, migrations};
use testkit::{TestDatabase, session_options, settle_all};

use crate::claims::{ALL_ROWS, claim_pending, claim_shards};

fn acknowledged(positions: &[usize]) -> Settlement<'_> {
    Settlement { acknowledged: positions, ..Settlement::default() }
}

async fn filled() -> TestDatabase {
    filled_with("select 'a-' || n % 20, 't', '{}' from generate_series(1, 200) n").await
}

/// Creates an outbox and inserts the result of the query `rows`, which selects an aggregate id, a topic and a payload.
async fn filled_with(rows: &str) -> TestDatabase {
    let database = testkit::database(migrations("shop")).await;
    let fill = format!("insert into outbox (aggregate_id, topic, payload) {rows}");
    database.client().await.batch_execute(&fill).await.unwrap();
    database
}

fn aggregates_of(claim: &Claim<'_>) -> std::collections::BTreeSet<String> {
    claim.rows().unwrap().iter().map(|row| row.aggregate_id.to_owned()).collect()
}

#[tokio::test]
async fn two_concurrent_claims_share_no_aggregate_and_together_fetch_all_rows() {
    let database = filled().await;
    let mut one = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut two = Session::connect(&session_options(&database.url)).await.unwrap();
    let pending = one.poll().await.unwrap().shards;

    let half = pending.len() as i64 / 2;
    let first = one.lock_and_fetch(&pending, 17, half, ALL_ROWS).await.unwrap();
    let second = two.lock_and_fetch(&pending, 17, 64, ALL_ROWS).await.unwrap();
    assert!(!first.is_empty() && !second.is_empty());
    assert!(aggregates_of(&first).is_disjoint(&aggregates_of(&second)));
    assert_eq!(first.len() + second.len(), 200);

    let everything: Vec<usize> = (0..first.len()).collect();
    assert_eq!(first.settle(acknowledged(&everything)).await.unwrap(), everything.len() as u64);
    drop(second);
    let left = database.number("select count(*) from outbox where published_at is null").await;
    assert_eq!(left, 200 - everything.len() as i64);
}

/// After a claim that met no rival, the next one fetches before it knows which shards it has locked.
#[tokio::test]
async fn claim_that_expected_all_shards_returns_no_row_of_a_rival() {
    let database = filled().await;
    let mut one = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut rival = Session::connect(&session_options(&database.url)).await.unwrap();
    let pending = one.poll().await.unwrap().shards;
    let alone = claim_shards(&mut one, &pending, ALL_ROWS).await;
    assert_eq!(alone.len(), 200);
    alone.settle(Settlement::default()).await.unwrap();

    let taken = claim_shards(&mut rival, &pending[..pending.len() / 2], ALL_ROWS).await;
    let rest = claim_shards(&mut one, &pending, ALL_ROWS).await;

    assert!(!taken.is_empty() && aggregates_of(&taken).is_disjoint(&aggregates_of(&rest)));
    assert_eq!(taken.len() + rest.len(), 200);
}

/// The test also checks that each aggregate's rows are in id order.
#[tokio::test]
async fn claim_fetches_at_most_max_rows_and_at_least_half_that_many() {
    let database = filled().await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let pending = session.poll().await.unwrap().shards;
    for max_rows in [1, 5, 7, 199, 200] {
        let claim = claim_shards(&mut session, &pending, max_rows).await;
        let found = claim.len() as i64;
        assert!(found <= max_rows && found * 2 >= max_rows, "{found} of {max_rows}");
        let mut last: std::collections::BTreeMap<&str, i64> = Default::default();
        for row in claim.rows().unwrap() {
            assert!(last.insert(row.aggregate_id, row.id).is_none_or(|before| before < row.id));
        }
    }
}

/// The outbox has 200 rows of 100 kB each, which is more than a publisher should keep in memory at once.
#[tokio::test]
async fn large_rows_are_split_over_several_claims_of_at_most_8_mib_each() {
    let rows = "select 'a-' || n % 20, 't', to_jsonb(repeat('x', 100000)) from generate_series(1, 200) n";
    let database = filled_with(rows).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut last: std::collections::BTreeMap<String, i64> = Default::default();
    let (mut seen, mut claims) = (0, 0);
    while seen < 200 {
        let pending = session.poll().await.unwrap().shards;
        let claim = claim_shards(&mut session, &pending, ALL_ROWS).await;
        let rows = claim.rows().unwrap();
        assert!(!rows.is_empty());
        assert!(rows.iter().map(|row| row.payload.len()).sum::<usize>() <= 8 << 20);
        for row in rows {
            assert!(last.insert(row.aggregate_id.to_owned(), row.id).is_none_or(|before| before < row.id));
        }
        (seen, claims) = (seen + claim.len(), claims + 1);
        assert!(claim.is_truncated() || claims > 1, "the first claim must be truncated");
        settle_all(claim).await;
    }
    assert!((3..=6).contains(&claims), "83 rows fit, {claims} claims");
}

#[tokio::test]
async fn consecutive_claims_of_2000_rows_fetch_every_row_exactly_once() {
    let rows = "select 'a-' || n % 500, 't', to_jsonb(repeat('x', 300)) from generate_series(1, 5000) n";
    let database = filled_with(rows).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut ids = Vec::new();
    for expected in [2000, 2000, 1000, 0] {
        let claim = claim_pending(&mut session, 2000).await;
        assert_eq!(claim.len(), expected);
        ids.extend(claim.rows().unwrap().iter().map(|row| row.id));
        settle_all(claim).await;
    }
    assert!(ids.is_sorted_by(|one, next| one < next));
}

/// An acknowledged row is marked even if the rows around it are not. Its `published_at` is after its `created_at`.
#[tokio::test]
async fn claim_marks_only_the_acknowledged_rows() {
    let database = filled().await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let pending = session.poll().await.unwrap().shards;
    let claim = claim_shards(&mut session, &pending, ALL_ROWS).await;
    let ids: Vec<i64> = claim.rows().unwrap().iter().map(|row| row.id).collect();
    assert_eq!(claim.settle(acknowledged(&[3, 0, 77, 4000])).await.unwrap(), 3);
    let marked = format!(
        "select count(*) from outbox where published_at > created_at and id in ({}, {}, {})",
        ids[0], ids[3], ids[77]
    );
    assert_eq!(database.number(&marked).await, 3);
    assert_eq!(database.number("select count(*) from outbox where published_at is null").await, 197);
}

/// If a claim stays idle in its transaction for too long, Postgres terminates its session. The claim's shards are then
/// unlocked, and the claim can no longer mark rows.
#[tokio::test]
async fn claim_loses_its_shard_locks_after_the_idle_in_transaction_timeout() {
    let database = filled().await;
    let mut silent = session_options(&database.url);
    silent.idle_in_transaction_timeout = Duration::from_millis(100);
    let mut session = Session::connect(&silent).await.unwrap();
    let pending = session.poll().await.unwrap().shards;
    let claim = claim_shards(&mut session, &pending, ALL_ROWS).await;

    let mut other = Session::connect(&session_options(&database.url)).await.unwrap();
    testkit::until("the shards to be free", async || {
        let rows = claim_shards(&mut other, &pending, ALL_ROWS).await.len();
        (rows == 200).then_some(())
    })
    .await;
    assert!(claim.settle(acknowledged(&[0])).await.is_err());
    assert_eq!(database.number("select count(published_at) from outbox").await, 0);
}

/// Runs six rounds, each of which inserts two rows and publishes all pending rows. Returns the published ids, sorted.
async fn write_and_publish(database: &TestDatabase, session: &mut Session) -> Vec<i64> {
    let mut sent = Vec::new();
    for _ in 0..6 {
        let fill =
            "insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}'), ('b', 't', '{}')";
        database.client().await.batch_execute(fill).await.unwrap();
        let pending = session.poll().await.unwrap().shards;
        let claim = claim_shards(session, &pending, ALL_ROWS).await;
        sent.extend(claim.rows().unwrap().iter().map(|row| row.id));
        settle_all(claim).await;
    }
    sent.sort_unstable();
    sent
}

/// Writes and publishes rows until the watermark of `shard` is above 0. This can take several attempts. The watermark
/// waits for older transactions to end, and those can belong to other tests on the same server.
async fn until_watermark_advances(database: &TestDatabase, session: &mut Session, shard: i16) {
    testkit::until("the watermark to advance", async || {
        write_and_publish(database, session).await;
        (session.watermark(shard) > 0).then_some(())
    })
    .await;
}

async fn shard_of(database: &TestDatabase, aggregate: &str) -> i16 {
    let shard = format!("select (hashtextextended('{aggregate}', 0) & 63)::bigint");
    i16::try_from(database.number(&shard).await).unwrap()
}

#[tokio::test]
async fn watermark_advances_past_published_rows_when_no_writer_transaction_stays_open() {
    let database = testkit::database(migrations("shop")).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    assert_eq!(write_and_publish(&database, &mut session).await, (1..=12).collect::<Vec<i64>>());
    let shard = shard_of(&database, "a").await;
    until_watermark_advances(&database, &mut session, shard).await;
}

/// The open transaction simulates a long-running report. It reads the outbox and writes only to other tables.
#[tokio::test]
async fn watermark_advances_despite_an_open_transaction_that_has_not_written_to_the_outbox() {
    let database = testkit::database(migrations("shop")).await;
    let report = database.client().await;
    report.batch_execute("begin; create table report (); select from outbox").await.unwrap();
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let shard = shard_of(&database, "a").await;
    until_watermark_advances(&database, &mut session, shard).await;
    report.batch_execute("commit").await.unwrap();
}

/// `pg_locks` shows only the low 32 bits of a transaction id, and these wrap around. A transaction that started after
/// the claim must not be mistaken for one from before the last wraparound.
#[tokio::test]
async fn oldest_writer_query_does_not_mistake_a_newer_transaction_for_an_older_one() {
    let database = testkit::database(migrations("shop")).await;
    let (claim, writer) = (database.client().await, database.client().await);
    let own = "select pg_current_xact_id()::text::bigint";
    let oldest = include_str!("../../sql/oldest_writer.sql");
    let insert = "begin; insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}')";
    claim.batch_execute("begin").await.unwrap();
    let own: i64 = claim.query_one(own, &[]).await.unwrap().get(0);
    writer.batch_execute(insert).await.unwrap();
    assert_eq!(claim.query_one(oldest, &[]).await.unwrap().get::<_, i64>(0), own);
    claim.batch_execute("commit; begin").await.unwrap();
    assert!(
        claim.query_one(oldest, &[]).await.unwrap().get::<_, i64>(0) > own,
        "the writer is now the oldest"
    );
    writer.batch_execute("commit").await.unwrap();
}

/// The last batch has exactly `max_rows` rows, so its claim cannot tell that the backlog has ended. No more rows are
/// written afterwards. The watermark must still advance, or an idle publisher would keep scanning the published rows.
#[tokio::test]
async fn polls_of_an_idle_outbox_advance_the_watermark_to_the_last_published_row() {
    let database = filled().await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let any: Vec<i16> = (0..outbox::SHARDS).collect();
    for rows in [200, 0] {
        let claim = claim_shards(&mut session, &any, 200).await;
        assert_eq!(claim.len(), rows);
        settle_all(claim).await;
    }
    testkit::until("the watermark to advance", async || {
        assert!(session.poll().await.unwrap().shards.is_empty());
        session.save_watermark().await.unwrap();
        (database.number("select low from outbox_bound").await == 200).then_some(())
    })
    .await;
}

/// The hardest case is a row written by the server's newest transaction, because no snapshot lists that transaction as
/// in progress. Other tests often start a newer transaction, so this test makes 30 attempts to hit the case.
#[tokio::test]
async fn polls_do_not_advance_the_watermark_past_an_uncommitted_row() {
    let database = testkit::database(migrations("shop")).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let shard = shard_of(&database, "a").await;
    let late = database.client().await;
    for _ in 0..30 {
        let write = "begin; insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}')";
        late.batch_execute(write).await.unwrap();
        for _ in 0..2 {
            assert!(session.poll().await.unwrap().shards.is_empty());
        }
        late.batch_execute("commit").await.unwrap();
        assert_eq!(session.poll().await.unwrap().shards, [shard]);
        late.batch_execute("delete from outbox").await.unwrap();
    }
}

#[tokio::test]
async fn new_relay_session_starts_at_the_watermark_that_an_earlier_session_saved() {
    let database = testkit::database(migrations("shop")).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let shard = shard_of(&database, "a").await;
    until_watermark_advances(&database, &mut session, shard).await;
    // A single watermark is saved for all shards, so the watermarks of the shards without writes must advance too.
    testkit::until("the watermark of all shards to advance", async || {
        write_and_publish(&database, &mut session).await;
        session.save_watermark().await.unwrap();
        (database.number("select low from outbox_bound").await > 0).then_some(())
    })
    .await;
    let next = Session::connect(&session_options(&database.url)).await.unwrap();
    assert_eq!(next.watermark(shard), database.number("select low from outbox_bound").await);
}

/// Pending rows appear below the watermark only if a writer breaks the outbox's rules, by choosing its own id or by
/// resetting `published_at` by hand.
#[tokio::test]
async fn pending_rows_below_the_watermark_are_published_after_being_requeued() {
    let database = testkit::database(migrations("shop")).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    write_and_publish(&database, &mut session).await;
    let mut client = database.client().await;
    // Insert 20,000 published rows between the two pending rows, so that `requeue_late_rows` needs several queries to
    // find both.
    let late = "insert into outbox (aggregate_id, topic, payload, published_at)
                select 'b', 't', to_jsonb(repeat('x', 500)), now() from generate_series(1, 20000);
                update outbox_bound set low = (select max(id) from outbox);
                update outbox set published_at = null where id = 2;
                insert into outbox (id, aggregate_id, topic, payload) values (0, 'c', 't', '{}')";
    client.batch_execute(late).await.unwrap();
    let mut next = Session::connect(&session_options(&database.url)).await.unwrap();
    assert!(next.poll().await.unwrap().shards.is_empty(), "no claim would find them");
    let none = outbox::requeue_late_rows(&mut client, Duration::from_secs(60)).await.unwrap();
    assert_eq!(none, 0, "the last scan was too recent");
    assert_eq!(outbox::requeue_late_rows(&mut client, Duration::ZERO).await.unwrap(), 2);
    let sent = write_and_publish(&database, &mut next).await;
    assert_eq!((sent[0], sent[1], sent.len()), (0, 2, 14));
    assert_eq!(database.number("select count(*) from outbox_recalled").await, 0);
}

/// A test environment may truncate its outbox and restart the sequence.
#[tokio::test]
async fn rows_are_published_after_truncate_restarts_the_ids() {
    let database = testkit::database(migrations("shop")).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let shard = shard_of(&database, "a").await;
    until_watermark_advances(&database, &mut session, shard).await;
    session.save_watermark().await.unwrap();
    database.client().await.batch_execute("truncate outbox restart identity").await.unwrap();
    let mut next = Session::connect(&session_options(&database.url)).await.unwrap();
    for session in [&mut session, &mut next] {
        let sent = write_and_publish(&database, session).await;
        assert_eq!(sent.len(), 12);
    }
}

/// One aggregate's backlog must not delay the newer rows of other aggregates.
#[tokio::test]
async fn claims_fetch_rows_of_other_aggregates_while_one_aggregate_has_a_backlog() {
    let database = testkit::database(migrations("shop")).await;
    let fill = "insert into outbox (aggregate_id, topic, payload)
                select 'hot', 't', '{}' from generate_series(1, 5000);
                insert into outbox (aggregate_id, topic, payload)
                select 'a-' || n, 't', '{}' from generate_series(1, 100) n";
    database.client().await.batch_execute(fill).await.unwrap();
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut others = 0;
    let any: Vec<i16> = (0..outbox::SHARDS).collect();
    for _ in 0..2 {
        let claim = claim_shards(&mut session, &any, ALL_ROWS).await;
        let rows = claim.rows().unwrap();
        others += rows.iter().filter(|row| row.aggregate_id != "hot").count();
        let hot: Vec<i64> = rows.iter().filter(|row| row.aggregate_id == "hot").map(|row| row.id).collect();
        assert!(hot.len() >= 500 && hot.is_sorted());
        settle_all(claim).await;
    }
    // Allow for a few missing rows, because about one aggregate in 64 is in the same shard as `hot`.
    assert!(others >= 90, "{others} of 100");
}

/// Transactions do not commit in the order of their outbox ids. The row with the lowest id may commit last, and must
/// still be published. The test covers both a plain insert and `outbox_append`.
#[tokio::test]
async fn row_that_commits_late_is_published_even_if_higher_ids_were_already_published() {
    for write in [
        "insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}')",
        "select outbox_append('a', 't', '{}')",
    ] {
        let database = testkit::database(migrations("shop")).await;
        let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
        let late = database.client().await;
        late.batch_execute(&format!("begin; {write}")).await.unwrap();
        assert_eq!(write_and_publish(&database, &mut session).await, (2..=13).collect::<Vec<i64>>());
        assert_eq!(
            session.watermark(shard_of(&database, "a").await),
            0,
            "an older transaction is still open"
        );
        late.batch_execute("commit").await.unwrap();
        assert_eq!(write_and_publish(&database, &mut session).await[0], 1);
    }
}

/// A claim flushes the WAL before it locks its shards. A crash could still undo a row that commits afterwards.
#[tokio::test]
async fn row_that_commits_after_the_wal_flush_waits_for_the_next_claim() {
    let database = testkit::database(migrations("shop")).await;
    let late = database.client().await;
    late.batch_execute("begin; set local synchronous_commit = off; select outbox_append('a', 't', '{}')")
        .await
        .unwrap();
    database.execute("select outbox_append('b', 't', '{}')").await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let any: Vec<i16> = (0..outbox::SHARDS).collect();

    let mut claim = session.lock_shards(&any, 0, 64).await.unwrap();
    late.batch_execute("commit").await.unwrap();
    claim.fetch(1000).await.unwrap();
    assert_eq!(Vec::from_iter(aggregates_of(&claim)), ["b"]);
    settle_all(claim).await;

    let claim = claim_shards(&mut session, &any, ALL_ROWS).await;
    assert_eq!(Vec::from_iter(aggregates_of(&claim)), ["a"]);
}

/// The open writer holds the horizon back, so only the rows that a flush lists are known to be durable.
#[tokio::test]
async fn backlog_that_fills_the_flushs_list_does_not_stop_another_shard() {
    let database = testkit::database(migrations("shop")).await;
    let open = database.client().await;
    open.batch_execute("begin; select outbox_append('open', 't', '{}')").await.unwrap();
    let backlog = "insert into outbox (aggregate_id, topic, payload)
                   select 'a', 't', '{}' from generate_series(1, 25000);
                   select outbox_append('b', 't', '{}')";
    database.execute(backlog).await;
    let shard = [database.number("select shard::bigint from outbox where aggregate_id = 'b'").await as i16];
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();

    settle_all(claim_shards(&mut session, &shard, ALL_ROWS).await).await;
    let claim = claim_shards(&mut session, &shard, ALL_ROWS).await;
    assert_eq!(Vec::from_iter(aggregates_of(&claim)), ["b"]);
}

/// The watermarks of two publishers have advanced past a parked row. After a redrive, both must find the row.
#[tokio::test]
async fn claims_find_a_redriven_row_that_is_below_the_watermark() {
    let database = testkit::database(migrations("shop")).await;
    let mut one = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut two = Session::connect(&session_options(&database.url)).await.unwrap();
    let first = "insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}')";
    database.client().await.batch_execute(first).await.unwrap();
    let pending = one.poll().await.unwrap().shards;
    let claim = claim_shards(&mut one, &pending, ALL_ROWS).await;
    let parked = [(0, "never".to_owned())];
    claim.settle(Settlement { parked: &parked, ..Settlement::default() }).await.unwrap();
    let ada = database::Decider { who: "ada", why: "look" };
    let mut client = database.client().await;
    outbox::admin::decide(&mut client, outbox::admin::Action::SkipHead, 1, ada, false).await.unwrap();
    let shard = shard_of(&database, "a").await;
    until_watermark_advances(&database, &mut one, shard).await;
    until_watermark_advances(&database, &mut two, shard).await;

    outbox::admin::decide(&mut client, outbox::admin::Action::Redrive, 1, ada, false).await.unwrap();
    for session in [&mut one, &mut two] {
        let pending = session.poll().await.unwrap().shards;
        assert_eq!(pending, [shard]);
        let claim = claim_shards(session, &pending, ALL_ROWS).await;
        assert_eq!(claim.rows().unwrap()[0].id, 1);
        claim.settle(Settlement::default()).await.unwrap();
    }
}

#[tokio::test]
async fn keep_alive_method_lets_a_claim_outlast_the_idle_in_transaction_timeout() {
    let database = filled().await;
    let mut options = session_options(&database.url);
    options.idle_in_transaction_timeout = Duration::from_secs(2);
    let mut session = Session::connect(&options).await.unwrap();
    let claim = claim_pending(&mut session, ALL_ROWS).await;
    let outlived = "select count(*) from pg_stat_activity
                     where datname = current_database() and xact_start < now() - interval '3 seconds'";
    claim
        .keep_alive(testkit::until("an old claim", async || {
            (database.number(outlived).await == 1).then_some(())
        }))
        .await;
    assert_eq!(settle_all(claim).await, 200);
}
