//! Claims: whole shards, one owner, nothing marked that was not settled.

use std::time::Duration;

use outbox::{Claim, ClaimLimits, Session, Settlement, migrations};
use testkit::{TestDatabase, session_options, settle_all};

const ALL: ClaimLimits = ClaimLimits { max_shards: 64, max_rows: 1000 };

fn acknowledged(positions: &[usize]) -> Settlement<'_> {
    Settlement { acknowledged: positions, ..Settlement::default() }
}

async fn filled() -> TestDatabase {
    filled_with("select 'a-' || n % 20, 't', '{}' from generate_series(1, 200) n").await
}

/// With the aggregate, topic and payload that `rows` selects.
async fn filled_with(rows: &str) -> TestDatabase {
    let database = testkit::database(migrations("shop")).await;
    let fill = format!("insert into outbox (aggregate_id, topic, payload) {rows}");
    database.client().await.batch_execute(&fill).await.unwrap();
    database
}

fn shards_of(claim: &Claim<'_>) -> std::collections::BTreeSet<String> {
    claim.rows().unwrap().iter().map(|row| row.aggregate_id.to_owned()).collect()
}

#[tokio::test]
async fn two_claims_share_no_aggregate_and_together_have_all() {
    let database = filled().await;
    let mut one = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut two = Session::connect(&session_options(&database.url)).await.unwrap();
    let pending = one.pending_shards().await.unwrap();

    let half = ClaimLimits { max_shards: pending.len() as i64 / 2, ..ALL };
    let first = one.claim(&pending, 17, half).await.unwrap();
    let second = two.claim(&pending, 17, ALL).await.unwrap();
    assert!(!first.is_empty() && !second.is_empty());
    assert!(shards_of(&first).is_disjoint(&shards_of(&second)));
    assert_eq!(first.len() + second.len(), 200);

    let everything: Vec<usize> = (0..first.len()).collect();
    assert_eq!(first.settle(acknowledged(&everything)).await.unwrap(), everything.len() as u64);
    drop(second);
    let left = database.number("select count(*) from outbox where published_at is null").await;
    assert_eq!(left, 200 - everything.len() as i64);
}

#[tokio::test]
async fn rows_come_in_id_order_per_shard_at_least_half_and_never_more_than_asked_for() {
    let database = filled().await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let pending = session.pending_shards().await.unwrap();
    for max_rows in [1, 5, 7, 199, 200] {
        let claim = session.claim(&pending, 0, ClaimLimits { max_rows, ..ALL }).await.unwrap();
        let found = claim.len() as i64;
        assert!(found <= max_rows && found * 2 >= max_rows, "{found} of {max_rows}");
        let mut last: std::collections::BTreeMap<&str, i64> = Default::default();
        for row in claim.rows().unwrap() {
            assert!(last.insert(row.aggregate_id, row.id).is_none_or(|before| before < row.id));
        }
    }
}

/// Two hundred rows of 100 kB are more than a publisher should have in memory at once.
#[tokio::test]
async fn large_rows_come_in_small_claims() {
    let rows = "select 'a-' || n % 20, 't', to_jsonb(repeat('x', 100000)) from generate_series(1, 200) n";
    let database = filled_with(rows).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut last: std::collections::BTreeMap<String, i64> = Default::default();
    let (mut seen, mut claims) = (0, 0);
    while seen < 200 {
        let pending = session.pending_shards().await.unwrap();
        let claim = session.claim(&pending, 0, ALL).await.unwrap();
        let rows = claim.rows().unwrap();
        assert!(!rows.is_empty());
        assert!(rows.iter().map(|row| row.payload.len()).sum::<usize>() <= 8 << 20);
        for row in rows {
            assert!(last.insert(row.aggregate_id.to_owned(), row.id).is_none_or(|before| before < row.id));
        }
        (seen, claims) = (seen + claim.len(), claims + 1);
        assert!(claim.is_cut() || claims > 1, "the first could take but a part");
        settle_all(claim).await;
    }
    assert!((3..=6).contains(&claims), "83 rows fit, {claims} claims");
}

#[tokio::test]
async fn large_claims_one_after_the_other_have_every_row_once() {
    let rows = "select 'a-' || n % 500, 't', to_jsonb(repeat('x', 300)) from generate_series(1, 5000) n";
    let database = filled_with(rows).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut ids = Vec::new();
    for expected in [2000, 2000, 1000, 0] {
        let claim = session.claim_pending(0, ClaimLimits { max_rows: 2000, ..ALL }).await.unwrap();
        assert_eq!(claim.len(), expected);
        ids.extend(claim.rows().unwrap().iter().map(|row| row.id));
        settle_all(claim).await;
    }
    assert!(ids.is_sorted_by(|one, next| one < next));
}

/// What is acknowledged is marked, whatever became of its neighbours; the mark is later than the row.
#[tokio::test]
async fn only_settled_positions_are_marked() {
    let database = filled().await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let pending = session.pending_shards().await.unwrap();
    let claim = session.claim(&pending, 0, ALL).await.unwrap();
    let ids: Vec<i64> = claim.rows().unwrap().iter().map(|row| row.id).collect();
    assert_eq!(claim.settle(acknowledged(&[3, 0, 77, 4000])).await.unwrap(), 3);
    let marked = format!(
        "select count(*) from outbox where published_at > created_at and id in ({}, {}, {})",
        ids[0], ids[3], ids[77]
    );
    assert_eq!(database.number(&marked).await, 3);
    assert_eq!(database.number("select count(*) from outbox where published_at is null").await, 197);
}

/// Postgres ends the claim of a publisher that says nothing; its shards are free, and it cannot mark any more.
#[tokio::test]
async fn a_silent_claim_is_ended_by_the_server() {
    let database = filled().await;
    let mut silent = session_options(&database.url);
    silent.idle_in_transaction_timeout = Duration::from_millis(100);
    let mut session = Session::connect(&silent).await.unwrap();
    let pending = session.pending_shards().await.unwrap();
    let claim = session.claim(&pending, 0, ALL).await.unwrap();

    let mut other = Session::connect(&session_options(&database.url)).await.unwrap();
    testkit::until("the shards to be free", async || {
        let rows = other.claim(&pending, 0, ALL).await.unwrap().len();
        (rows == 200).then_some(())
    })
    .await;
    assert!(claim.settle(acknowledged(&[0])).await.is_err());
    assert_eq!(database.number("select count(published_at) from outbox").await, 0);
}

/// Sends all that is pending, six times, while new rows come. Returns what was sent, by id.
async fn some_turns(database: &TestDatabase, session: &mut Session) -> Vec<i64> {
    let mut sent = Vec::new();
    for _ in 0..6 {
        let fill =
            "insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}'), ('b', 't', '{}')";
        database.client().await.batch_execute(fill).await.unwrap();
        let pending = session.pending_shards().await.unwrap();
        let claim = session.claim(&pending, 0, ALL).await.unwrap();
        sent.extend(claim.rows().unwrap().iter().map(|row| row.id));
        settle_all(claim).await;
    }
    sent.sort_unstable();
    sent
}

/// Other tests' transactions hold a bound back, since ids of transactions are the whole server's: not for ever.
async fn until_the_bound_moves(database: &TestDatabase, session: &mut Session, shard: i16) {
    testkit::until("the bound to move", async || {
        some_turns(database, session).await;
        (session.low_bound(shard) > 0).then_some(())
    })
    .await;
}

async fn shard_of(database: &TestDatabase, aggregate: &str) -> i16 {
    let shard = format!("select (hashtextextended('{aggregate}', 0) & 63)::bigint");
    i16::try_from(database.number(&shard).await).unwrap()
}

#[tokio::test]
async fn the_bound_moves_while_no_transaction_is_old() {
    let database = testkit::database(migrations("shop")).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    assert_eq!(some_turns(&database, &mut session).await, (1..=12).collect::<Vec<i64>>());
    let shard = shard_of(&database, "a").await;
    until_the_bound_moves(&database, &mut session, shard).await;
}

/// A report that runs for an hour writes somewhere, too, but not here.
#[tokio::test]
async fn a_bound_does_not_wait_for_a_transaction_that_has_not_written_to_the_outbox() {
    let database = testkit::database(migrations("shop")).await;
    let report = database.client().await;
    report.batch_execute("begin; create table report (); select from outbox").await.unwrap();
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let shard = shard_of(&database, "a").await;
    until_the_bound_moves(&database, &mut session, shard).await;
    report.batch_execute("commit").await.unwrap();
}

/// Transaction ids are told without their epoch in `pg_locks`: one that began later is not an old one of the epoch
/// before.
#[tokio::test]
async fn a_younger_writer_is_not_taken_for_an_old_one() {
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
    assert!(claim.query_one(oldest, &[]).await.unwrap().get::<_, i64>(0) > own, "the writer's");
    writer.batch_execute("commit").await.unwrap();
}

/// The last claim took just all there was, and nobody writes any more: an idle publisher does not read it again and
/// again.
#[tokio::test]
async fn looks_alone_prove_that_a_backlog_is_settled() {
    let database = filled().await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let any: Vec<i16> = (0..outbox::SHARDS).collect();
    for rows in [200, 0] {
        let claim = session.claim(&any, 0, ClaimLimits { max_rows: 200, ..ALL }).await.unwrap();
        assert_eq!(claim.len(), rows);
        settle_all(claim).await;
    }
    testkit::until("the bound to move", async || {
        assert!(session.pending_shards().await.unwrap().is_empty());
        session.note_bound().await.unwrap();
        (database.number("select low from outbox_bound").await == 200).then_some(())
    })
    .await;
}

/// Also not of one that began last of all, which no snapshot names. Mostly some other test's began later, so more than
/// once.
#[tokio::test]
async fn looks_alone_do_not_pass_what_a_writer_has_yet_to_commit() {
    let database = testkit::database(migrations("shop")).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let shard = shard_of(&database, "a").await;
    let late = database.client().await;
    for _ in 0..30 {
        let write = "begin; insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}')";
        late.batch_execute(write).await.unwrap();
        for _ in 0..2 {
            assert!(session.pending_shards().await.unwrap().is_empty());
        }
        late.batch_execute("commit").await.unwrap();
        assert_eq!(session.pending_shards().await.unwrap(), [shard]);
        late.batch_execute("delete from outbox").await.unwrap();
    }
}

/// What one session knows, the next begins with.
#[tokio::test]
async fn a_bound_that_was_noted_is_where_the_next_session_begins() {
    let database = testkit::database(migrations("shop")).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let shard = shard_of(&database, "a").await;
    until_the_bound_moves(&database, &mut session, shard).await;
    // Also of the shards that nobody writes to.
    testkit::until("the bound of all to move", async || {
        some_turns(&database, &mut session).await;
        session.note_bound().await.unwrap();
        (database.number("select low from outbox_bound").await > 0).then_some(())
    })
    .await;
    let next = Session::connect(&session_options(&database.url)).await.unwrap();
    assert_eq!(next.low_bound(shard), database.number("select low from outbox_bound").await);
}

/// By a writer outside the contract: with an id of its own, or by making a published row pending again by hand.
#[tokio::test]
async fn rows_that_come_below_the_bound_are_recalled() {
    let database = testkit::database(migrations("shop")).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    some_turns(&database, &mut session).await;
    let mut client = database.client().await;
    // Between the two lies more than is searched at once.
    let late = "insert into outbox (aggregate_id, topic, payload, published_at)
                select 'b', 't', to_jsonb(repeat('x', 500)), now() from generate_series(1, 20000);
                update outbox_bound set low = (select max(id) from outbox);
                update outbox set published_at = null where id = 2;
                insert into outbox (id, aggregate_id, topic, payload) values (0, 'c', 't', '{}')";
    client.batch_execute(late).await.unwrap();
    let mut next = Session::connect(&session_options(&database.url)).await.unwrap();
    assert!(next.pending_shards().await.unwrap().is_empty(), "no claim would find them");
    let none = outbox::recall_late(&mut client, Duration::from_secs(60)).await.unwrap();
    assert_eq!(none, 0, "somebody has looked just now");
    assert_eq!(outbox::recall_late(&mut client, Duration::ZERO).await.unwrap(), 2);
    let sent = some_turns(&database, &mut next).await;
    assert_eq!((sent[0], sent[1], sent.len()), (0, 2, 14));
    assert_eq!(database.number("select count(*) from outbox_recalled").await, 0);
}

/// As in a test system that is emptied.
#[tokio::test]
async fn ids_may_begin_anew() {
    let database = testkit::database(migrations("shop")).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let shard = shard_of(&database, "a").await;
    until_the_bound_moves(&database, &mut session, shard).await;
    session.note_bound().await.unwrap();
    database.client().await.batch_execute("truncate outbox restart identity").await.unwrap();
    let mut next = Session::connect(&session_options(&database.url)).await.unwrap();
    for session in [&mut session, &mut next] {
        let sent = some_turns(&database, session).await;
        assert_eq!(sent.len(), 12);
    }
}

/// A backlog of one aggregate is older than what others write now, and does not hold it up.
#[tokio::test]
async fn one_aggregate_does_not_fill_all_claims() {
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
        let claim = session.claim(&any, 0, ALL).await.unwrap();
        let rows = claim.rows().unwrap();
        others += rows.iter().filter(|row| row.aggregate_id != "hot").count();
        let hot: Vec<i64> = rows.iter().filter(|row| row.aggregate_id == "hot").map(|row| row.id).collect();
        assert!(hot.len() >= 500 && hot.is_sorted());
        settle_all(claim).await;
    }
    // One in 64 shares the shard with it.
    assert!(others >= 90, "{others} of 100");
}

/// Ids commit out of order: a row that was there first and is committed last is not passed over, whoever wrote it.
#[tokio::test]
async fn a_row_that_commits_late_is_sent_at_the_next_look() {
    for write in [
        "insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}')",
        "select outbox_append('a', 't', '{}')",
    ] {
        let database = testkit::database(migrations("shop")).await;
        let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
        let late = database.client().await;
        late.batch_execute(&format!("begin; {write}")).await.unwrap();
        assert_eq!(some_turns(&database, &mut session).await, (2..=13).collect::<Vec<i64>>());
        assert_eq!(session.low_bound(shard_of(&database, "a").await), 0, "a transaction is older");
        late.batch_execute("commit").await.unwrap();
        assert_eq!(some_turns(&database, &mut session).await[0], 1);
    }
}

/// Two publishers have passed a parked row, each on its own. When it is redriven both look below what they passed.
#[tokio::test]
async fn a_bound_does_not_hide_what_is_pending_again() {
    let database = testkit::database(migrations("shop")).await;
    let mut one = Session::connect(&session_options(&database.url)).await.unwrap();
    let mut two = Session::connect(&session_options(&database.url)).await.unwrap();
    let first = "insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}')";
    database.client().await.batch_execute(first).await.unwrap();
    let pending = one.pending_shards().await.unwrap();
    let claim = one.claim(&pending, 0, ALL).await.unwrap();
    let parked = [(0, "never".to_owned())];
    claim.settle(Settlement { parked: &parked, ..Settlement::default() }).await.unwrap();
    let ada = outbox::Decider { who: "ada", why: "look" };
    let mut client = database.client().await;
    outbox::decide(&mut client, outbox::Action::SkipHead, 1, ada, false).await.unwrap();
    let shard = shard_of(&database, "a").await;
    until_the_bound_moves(&database, &mut one, shard).await;
    until_the_bound_moves(&database, &mut two, shard).await;

    outbox::decide(&mut client, outbox::Action::Redrive, 1, ada, false).await.unwrap();
    for session in [&mut one, &mut two] {
        let pending = session.pending_shards().await.unwrap();
        assert_eq!(pending, [shard]);
        let claim = session.claim(&pending, 0, ALL).await.unwrap();
        assert_eq!(claim.rows().unwrap()[0].id, 1);
        claim.settle(Settlement::default()).await.unwrap();
    }
}

#[tokio::test]
async fn heartbeats_keep_a_claim_beyond_the_idle_timeout() {
    let database = filled().await;
    let mut options = session_options(&database.url);
    options.idle_in_transaction_timeout = Duration::from_secs(2);
    let mut session = Session::connect(&options).await.unwrap();
    let claim = session.claim_pending(0, ALL).await.unwrap();
    let outlived = "select count(*) from pg_stat_activity
                     where datname = current_database() and xact_start < now() - interval '3 seconds'";
    claim
        .keep_alive(testkit::until("an old claim", async || {
            (database.number(outlived).await == 1).then_some(())
        }))
        .await;
    assert_eq!(settle_all(claim).await, 200);
}
