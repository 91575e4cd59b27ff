//! Tests in which another tool, such as an ORM, drops or empties the outbox's tables. `doctor` must report the damage,
//! and `migrate` must restore the tables and their bookkeeping rows, such as the rows of `outbox_shard`.

use std::collections::BTreeSet;

use testkit::{TestDatabase, until};

use crate::{
    common::Stage,
    support::{OLD_TABLE, first_fix, run},
};

/// Returns SQL that runs `command` on each table whose `relkind` is in `kinds`.
fn on_tables(command: &str, kinds: &str) -> String {
    format!(
        "do $$ declare name text; begin
             for name in select relname from pg_class
                          where relnamespace = 'public'::regnamespace and relkind in ({kinds}) loop
                 execute format('{command}', name);
             end loop; end $$"
    )
}

/// Returns SQL that empties every table, as a test suite's database reset or a restore from `pg_dump --schema-only`
/// does.
fn truncate_all() -> String {
    on_tables("truncate %I", "'r', 'p'")
}

/// Returns SQL that imitates `drizzle-kit push --force`. That command drops the tables that the application has not
/// declared. It does not see partitioned tables, so they survive.
fn drizzle_push() -> String {
    on_tables("drop table %I cascade", "'r'")
}

/// Returns SQL that imitates `typeorm schema:drop`, which drops every table and leaves only the functions.
fn typeorm_drop() -> String {
    on_tables("drop table if exists %I cascade", "'r', 'p'")
}

async fn definitions(database: &TestDatabase) -> BTreeSet<String> {
    let days = "select count(*) from pg_inherits where inhparent = 'outbox'::regclass";
    if database.number(days).await > 1 {
        database.drop_days().await;
    }
    database.outbox_definitions().await
}

#[tokio::test]
async fn migrate_repairs_an_outbox_of_any_release_after_its_tables_are_truncated_or_dropped() {
    let (all, topic) = (outbox::migrations("default"), testkit::topic(&testkit::kafka(), None).await);
    let expected = definitions(&testkit::database([all.clone(), inbox::migrations()].concat()).await).await;
    for released in [13, 19, all.len()] {
        for damage in [truncate_all(), drizzle_push(), typeorm_drop()] {
            let database = testkit::database([&all[..released], &inbox::migrations()].concat()).await;
            database.execute(&damage).await;
            assert_eq!(first_fix(&database.url).await, "outbox-publisher migrate", "{released}: {damage}");
            run(&database.url, "migrate --inbox").await.unwrap();
            let differences: Vec<_> =
                definitions(&database).await.symmetric_difference(&expected).cloned().collect();
            assert!(differences.is_empty(), "{released}: {damage}: {differences:#?}");

            database.number(&format!("select outbox_append('a', '{topic}', '{{}}')")).await;
            run(&database.url, "doctor").await.unwrap();
            run(&database.url, "--exit-when-drained").await.unwrap();
            assert_eq!(database.number("select count(published_at) from outbox").await, 1);
        }
    }
}

#[tokio::test]
async fn publisher_is_unready_until_migrate_restores_the_missing_bookkeeping_rows() {
    for table in ["outbox_shard", "outbox_control", "outbox_bound"] {
        let stage = Stage::polling(testkit::kafka()).await;
        let admin = testkit::free_address();
        let running = stage.publisher(&[("BREW__ADMIN__ADDRESS", &admin)]);
        let reports =
            async |text| testkit::http_get(&admin, "/readyz").await.filter(|answer| answer.contains(text));
        until("readiness", async || reports("200 OK").await).await;
        stage
            .database
            .execute(&format!("delete from {table} where ctid in (select ctid from {table} limit 32)"))
            .await;
        stage.append(100, 50).await;
        assert!(stage.doctor(&[]).await.unwrap_err().contains(table));
        let started = stage.publisher_that_reports(table, &[]).await;
        until(table, async || reports(table).await).await;
        let events = "select sum(hashtext((id, event_id, payload, created_at)::text)) from outbox";
        let before = stage.number(events).await;
        run(&stage.database.url, "migrate").await.unwrap();
        assert_eq!(stage.finish([running, started]).await.ids.len(), 100);
        assert_eq!(stage.number(events).await, before);
    }
}

#[tokio::test]
async fn rows_behind_a_parked_row_stay_blocked_after_migrate_rebuilds_the_outbox_blocked_table() {
    let stage = Stage::polling(testkit::kafka()).await;
    stage
        .database
        .execute("insert into outbox (aggregate_id, topic, payload) values ('order-0', '?', '1')")
        .await;
    stage.append(3, 1).await;
    stage.drain().await;
    for (damage, pending) in [("drop table outbox_blocked", 5), ("truncate outbox_blocked, outbox_shard", 6)]
    {
        stage.database.execute(damage).await;
        run(&stage.database.url, "migrate").await.unwrap();
        stage.append(1, 1).await;
        stage.drain().await;
        assert_eq!(stage.pending().await, pending, "{damage}");
    }

    let (mut client, decider) =
        (stage.database.client().await, database::Decider { who: "a test", why: "typo" });
    outbox::admin::decide(&mut client, outbox::admin::Action::Discard, 1, decider, false).await.unwrap();
    let _publisher = stage.publisher(&[]);
    until("the released rows", async || (stage.pending().await == 1).then_some(())).await;
}

/// The first `migrate --adopt` fails and suggests an SQL statement. After that statement has run, adoption succeeds.
#[tokio::test]
async fn migrate_can_adopt_a_table_that_replaced_the_brew_outbox() {
    let database = testkit::database(outbox::migrations("shop")).await;
    database.execute(&format!("{}; {OLD_TABLE}", typeorm_drop())).await;
    assert_eq!(first_fix(&database.url).await, "outbox-publisher migrate --adopt");
    let refusal = run(&database.url, "migrate --adopt").await.unwrap_err();
    let (_, fix) = refusal.split_once("run: ").expect(&refusal);
    database.execute(fix.lines().next().unwrap()).await;
    run(&database.url, "migrate --adopt --writers-lock-first").await.unwrap();
    run(&database.url, "doctor").await.unwrap();
}
