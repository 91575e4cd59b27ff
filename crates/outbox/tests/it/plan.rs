//! Tests that the relay's queries for polling, fetching and marking read only a limited number of pages and rows.
//!
//! The planner tends to choose a bad plan when all rows are pending, and when most rows are published. The tests cover
//! both states, with stale and with fresh statistics.
//!
//! The *watermark* is the id above which the relay looks for pending rows.

use outbox::{Session, migrations};
use testkit::session_options;
use tokio_postgres::Client;

use crate::claims::claim_pending;

const FETCH: &str = include_str!("../../sql/fetch_pending.sql");
const POLL: &str = include_str!("../../sql/poll.sql");
const FLUSH: &str = include_str!("../../sql/flush_wal.sql");
const OBSERVE: &str = include_str!("../../sql/observe_ids.sql");
const MARK: &str = include_str!("../../sql/mark_published.sql");
const SETTINGS: &str = include_str!("../../sql/plan_settings.sql");

/// The most pages that a fetch may read. To find 2,000 rows in 16 of the 64 shards, a fetch descends an index and then
/// reads the pages of 8,000 rows. A scan through the published rows would read more than 10,000 pages.
const FETCH_PAGES: i64 = 4_000;
/// The most pages that a poll may read. A poll reads 100 rows, and descends an index in each of the four partitions
/// that a new outbox has.
const POLL_PAGES: i64 = 200;
const MARK_PAGES: i64 = 2_000;

const MILLION: u32 = 1_000_000;

async fn pages(client: &Client, sql: &str) -> i64 {
    let explain = format!("explain (analyze, buffers, format json) {sql}");
    let plan: serde_json::Value = client.query_one(&explain, &[]).await.unwrap().get(0);
    let top = &plan[0]["Plan"];
    top["Shared Hit Blocks"].as_i64().unwrap() + top["Shared Read Blocks"].as_i64().unwrap()
}

async fn check_page_limits(client: &Client, state: &str) {
    let prepare = format!("begin; {SETTINGS} prepare poll (bigint, boolean) as {POLL}");
    client.batch_execute(&prepare).await.unwrap();
    let pending = pages(client, &format!("execute poll ({}, false)", watermark(client).await)).await;
    let observe = database::with_incarnation(OBSERVE);
    client.batch_execute(&format!("prepare observe (bigint, timestamptz) as {observe}")).await.unwrap();
    let observe = pages(client, "execute observe (1, now())").await;
    assert!(observe <= POLL_PAGES, "observing the ids touches {observe} pages when {state}");
    client.batch_execute(&format!("prepare flush (bigint, bigint) as {FLUSH}")).await.unwrap();
    let flush = pages(client, &format!("execute flush ({}, 100)", watermark(client).await)).await;
    assert!(flush <= POLL_PAGES, "listing 100 rows for the WAL flush touches {flush} pages when {state}");
    client.batch_execute("deallocate flush; deallocate observe; deallocate poll; rollback").await.unwrap();
    assert!(pending <= POLL_PAGES, "the poll touches {pending} pages when {state}");
    let fetch = fetch_pages(client).await;
    assert!(fetch <= FETCH_PAGES, "fetch touches {fetch} pages when {state}");
}

/// Returns the highest possible watermark, which is the id just below the first pending row.
async fn watermark(client: &Client) -> i64 {
    let low = "select min(id) - 1 from outbox where published_at is null and not held";
    client.query_one(low, &[]).await.unwrap().get(0)
}

async fn fetch_pages(client: &Client) -> i64 {
    let low = watermark(client).await;
    fetch_pages_above(client, low).await
}

async fn fetch_pages_above(client: &Client, low: i64) -> i64 {
    let begin = format!("begin; {SETTINGS} prepare fetch_rows (bigint, bigint, bigint) as {FETCH}");
    client.batch_execute(&begin).await.unwrap();
    let pages = pages(client, &format!("execute fetch_rows (2000, {}, {low})", 0xffff)).await;
    client.batch_execute("deallocate fetch_rows; rollback").await.unwrap();
    pages
}

async fn fill(client: &Client, rows: u32) {
    let insert = format!(
        "insert into outbox (aggregate_id, topic, payload)
         select 'a-' || n % 10000, 't', jsonb_build_object('text', repeat('x', 250))
           from generate_series(1, {rows}) n"
    );
    client.batch_execute(&insert).await.unwrap();
}

/// A fetch may read 4,000 pages, and a poll may read 200. The test also checks the query that marks rows, and a relay
/// session's other queries.
#[tokio::test]
async fn relay_queries_stay_within_their_page_limits_in_an_outbox_of_a_million_rows() {
    let database = testkit::database(migrations("shop")).await;
    let client = database.client().await;
    let off = "do $$ declare leaf regclass; begin
                   for leaf in select relid from pg_partition_tree('outbox') where isleaf loop
                       execute format('alter table %s set (autovacuum_enabled = off)', leaf);
                   end loop; end $$";
    client.batch_execute(off).await.unwrap();

    fill(&client, MILLION).await;
    check_page_limits(&client, "a million are pending, never analyzed").await;
    client.batch_execute("analyze outbox").await.unwrap();
    check_page_limits(&client, "a million are pending, just analyzed").await;

    client.batch_execute("update outbox set published_at = clock_timestamp()").await.unwrap();
    client.batch_execute("vacuum outbox").await.unwrap();
    fill(&client, 20_000).await;
    check_page_limits(&client, "a million are published, stale statistics").await;
    client.batch_execute("analyze outbox").await.unwrap();
    check_page_limits(&client, "a million are published, just analyzed").await;

    check_mark_pages(&client).await;

    let wait = "insert into outbox (aggregate_id, topic, payload, held)
                select 'blocked', 't', '{}', true from generate_series(1, 20000)";
    let before = fetch_pages(&client).await;
    client.batch_execute(wait).await.unwrap();
    let behind = fetch_pages(&client).await;
    // Allow 20 extra pages, because the page count grows slightly with the size of the partition.
    assert!(behind <= before + 20, "20,000 held rows raise a fetch from {before} to {behind} pages");
    check_page_limits(&client, "20,000 rows are held").await;
}

/// Asserts that marking touches only a few pages per row, whatever the table's size.
async fn check_mark_pages(client: &Client) {
    client.batch_execute(&format!("begin; {SETTINGS}")).await.unwrap();
    let prepare = format!("prepare mark (bigint[], timestamptz, timestamptz, timestamptz[]) as {MARK}");
    client.batch_execute(&prepare).await.unwrap();
    let picked = "select array_agg(id)::text, min(created_at)::text, max(created_at)::text, array_agg(created_at)::text
                    from (select id, created_at from outbox where published_at is null order by id limit 100) o";
    let row = client.query_one(picked, &[]).await.unwrap();
    let [ids, first, last, created]: [&str; 4] = std::array::from_fn(|column| row.get(column));
    let mark = format!("execute mark ('{ids}', '{first}', '{last}', '{created}')");
    let pages = pages(client, &mark).await;
    client.batch_execute("rollback").await.unwrap();
    assert!(pages <= MARK_PAGES, "marking 100 rows touches {pages} pages");
}

/// Marking a row must be a HOT (heap-only tuple) update. Most of the cost of marking is in its writes, and a new index
/// entry would double those writes.
#[tokio::test]
async fn marking_rows_uses_hot_updates_that_write_no_index_entries() {
    let database = testkit::database(migrations("shop")).await;
    let client = database.client().await;
    fill(&client, 2_000).await;
    let ids = "select array_agg(id)::text, min(created_at)::text, max(created_at)::text, array_agg(created_at)::text
                 from outbox";
    let row = client.query_one(ids, &[]).await.unwrap();
    let [ids, first, last, created]: [&str; 4] = std::array::from_fn(|column| row.get(column));
    client.batch_execute(&format!("begin; {SETTINGS}")).await.unwrap();
    let mark = format!("prepare mark (bigint[], timestamptz, timestamptz, timestamptz[]) as {MARK}");
    client
        .batch_execute(&format!("{mark}; execute mark ('{ids}', '{first}', '{last}', '{created}')"))
        .await
        .unwrap();
    let marks = "select sum(n_tup_upd)::bigint, sum(n_tup_hot_upd)::bigint from pg_stat_xact_user_tables
                  where relid in (select relid from pg_partition_tree('outbox'))";
    let marks = client.query_one(marks, &[]).await.unwrap();
    let (all, in_place): (i64, i64) = (marks.get(0), marks.get(1));
    assert!(all == 2_000 && in_place >= 1_900, "{in_place} of {all}");
}

/// A long outage of a Kafka partition blocks every aggregate whose events go to that partition.
#[tokio::test]
async fn poll_and_retry_queries_each_read_at_most_1500_pages_with_20000_blocked_aggregates() {
    const BLOCKED: &str = include_str!("../../sql/blocked.sql");
    let database = testkit::database(migrations("shop")).await;
    let client = database.client().await;
    fill(&client, 2_000).await;
    let wait = "insert into outbox_blocked (aggregate_id, outbox_id, created_at, topic, reason, retry_at)
                select 'w-' || n, n, now(), 't', 'away', now() + interval '1 hour' * sign(n - 500.5)
                  from generate_series(1, 20000) n";
    client.batch_execute(wait).await.unwrap();
    for state in ["never analyzed", "analyzed"] {
        let prepare = format!("begin; {SETTINGS} prepare blocked (smallint[], text[]) as {BLOCKED}");
        client.batch_execute(&prepare).await.unwrap();
        let (shards, names): (Vec<i16>, Vec<String>) = (0..64).map(|n| (n, format!("'a-{n}'"))).unzip();
        let execute = format!("execute blocked (array{shards:?}, array[{}])", names.join(","));
        let blocked = pages(&client, &execute).await;
        client.batch_execute(&format!("prepare poll (bigint, boolean) as {POLL}")).await.unwrap();
        let poll = pages(&client, "execute poll (0, false)").await;
        client
            .batch_execute("deallocate blocked; deallocate poll; rollback; analyze outbox_blocked")
            .await
            .unwrap();
        // The limit allows for reading the 500 retries that are due, plus an index descent per aggregate id.
        assert!(blocked <= 1_500, "finding blocked aggregates touches {blocked} pages, {state}");
        assert!(poll <= 1_500, "the poll touches {poll} pages, {state}");
    }
}

/// If rows are published while an older snapshot is still open, vacuum cannot remove their old versions. A fetch that
/// starts at the watermark skips those rows, whereas a fetch from id 0 reads them all.
#[tokio::test]
async fn fetch_reads_at_most_10_percent_more_pages_while_an_old_snapshot_prevents_vacuum() {
    let database = testkit::database(migrations("shop")).await;
    let client = database.client().await;
    fill(&client, 20_000).await;
    let holder = database.client().await;
    holder.batch_execute("begin isolation level repeatable read; select count(*) from outbox").await.unwrap();
    let at_start = fetch_pages(&client).await;
    client.batch_execute("update outbox set published_at = clock_timestamp()").await.unwrap();
    fill(&client, 20_000).await;
    client.batch_execute("vacuum outbox").await.unwrap();
    let bounded = fetch_pages(&client).await;
    let unbounded = fetch_pages_above(&client, 0).await;
    assert!(unbounded > bounded * 2, "the snapshot changes nothing: {unbounded} and {bounded} pages");
    assert!(bounded <= at_start + at_start / 10, "{at_start} pages before, {bounded} after");
}

/// If ANALYZE has found the table empty, the planner may choose to scan the whole table for each shard. That plan
/// becomes slow as the table grows, so a `Session` must not keep it.
#[tokio::test]
async fn poll_reads_at_most_128_rows_even_if_the_outbox_was_empty_when_the_session_connected() {
    const POLLS: i64 = 10;
    let database = testkit::database(migrations("shop")).await;
    database.client().await.batch_execute("analyze outbox").await.unwrap();
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    for _ in 0..POLLS {
        assert!(session.poll().await.unwrap().shards.is_empty());
    }
    fill(&database.client().await, 20_000).await;
    for _ in 0..POLLS {
        assert!(session.poll().await.unwrap().shards.len() > 32);
    }
    drop(session);
    let read = rows_read(&database).await;
    assert!(read <= POLLS * 64 * 2, "{POLLS} polls read {read} rows");
}

/// A standby publisher fetches no rows, so no fetch advances its watermark. When it takes over, it must not read the
/// rows that another publisher has published in the meantime.
#[tokio::test]
async fn poll_of_a_standby_publisher_does_not_read_rows_that_another_publisher_has_published() {
    let database = testkit::database(migrations("shop")).await;
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    fill(&database.client().await, 20_000).await;
    let publish = "update outbox set published_at = clock_timestamp();
                   update outbox_bound set low = (select max(id) from outbox);
                   analyze outbox";
    database.client().await.batch_execute(publish).await.unwrap();
    fill(&database.client().await, 10).await;
    let before = rows_read_by_setup(&database, 20_000).await;
    assert!(!session.poll().await.unwrap().shards.is_empty());
    drop(session);
    let read = rows_read(&database).await - before;
    assert!(read <= 100, "a poll read {read} rows");
}

/// The query for the metrics gauges must be cheap, because it runs every few seconds and competes with the writers.
#[tokio::test]
async fn query_for_the_metrics_gauges_does_not_read_published_rows() {
    let database = testkit::database(migrations("shop")).await;
    let connect =
        async || outbox::connection::connect_for_relay(&session_options(&database.url)).await.unwrap();
    let client = connect().await;
    fill(&client, 50_000).await;
    let publish = "update outbox set published_at = clock_timestamp();
                   update outbox_bound set low = (select max(id) from outbox);
                   analyze outbox";
    client.batch_execute(publish).await.unwrap();
    fill(&client, 10).await;
    drop(client);
    let before = rows_read_by_setup(&database, 50_000).await;
    let gauges = outbox::admin::gauges(&mut connect().await).await.unwrap();
    assert_eq!(gauges.pending, 10);
    let read = rows_read(&database).await - before;
    assert!(read <= 100, "gauges read {read} rows");
}

/// Returns the number of outbox rows that a test's setup has read. `updated` is the number of rows that the setup's
/// UPDATE changed. A session reports its statistics with a delay, so this waits until they show at least that many
/// reads. Otherwise, the setup's reads could be attributed to the code under test.
async fn rows_read_by_setup(database: &testkit::TestDatabase, updated: i64) -> i64 {
    let reported = async || Some(database.number(ROWS_READ).await).filter(|read| *read >= updated);
    testkit::until("the setup's statistics", reported).await
}

/// Returns the total number of outbox rows that Postgres has read so far. Waits for the relay sessions to end first,
/// because a session may not report its statistics until it ends.
async fn rows_read(database: &testkit::TestDatabase) -> i64 {
    let sessions = "select count(*) from pg_stat_activity
                     where datname = current_database() and application_name = 'brew-relay'";
    testkit::until("the relay sessions to end", async || {
        (database.number(sessions).await == 0).then_some(())
    })
    .await;
    database.number(ROWS_READ).await
}

const ROWS_READ: &str = "select sum(read)::bigint
                           from (select seq_tup_read as read, relid from pg_stat_user_tables
                                  union all
                                 select idx_tup_read, relid from pg_stat_user_indexes) counted
                          where relid in (select relid from pg_partition_tree('outbox'))";

/// One shard has a large backlog. The watermarks of the other shards must advance past the backlog's ids, so that
/// fetches for those shards do not read the backlog again.
#[tokio::test]
async fn watermarks_of_other_shards_advance_past_a_backlog_in_one_shard() {
    let database = testkit::database(migrations("shop")).await;
    let backlog = "insert into outbox (aggregate_id, topic, payload)
                   select 'hot', 't', '{}' from generate_series(1, 20000)";
    database.client().await.batch_execute(backlog).await.unwrap();
    let hot = i16::try_from(database.number("select min(shard)::bigint from outbox").await).unwrap();
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    testkit::until("the other watermarks to pass", async || {
        testkit::settle_all(claim_pending(&mut session, 200).await).await;
        (session.watermark((hot + 1) % 64) == 20_000).then_some(())
    })
    .await;
    assert!(session.watermark(hot) < 10_000);
}
