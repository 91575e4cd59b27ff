//! `pg_dump` and the manual's restore command bring back every row.

use outbox::migrations;

const ROWS: &str = "select sum(hashtext(outbox::text)) from outbox";
/// The number of migrations in version 1.0.0.
const RELEASED: usize = 19;

/// The shell block of `docs/operations/recovery.md` that restores over the same database.
fn documented_restore() -> &'static str {
    let blocks = include_str!("../../../../docs/operations/recovery.md").split("```");
    blocks.filter_map(|block| block.strip_prefix("sh")).find(|block| block.contains("--clean")).unwrap()
}

#[tokio::test]
async fn a_compressed_row_that_is_too_large_when_expanded_is_restored() {
    let database = testkit::database(migrations("shop")[..RELEASED].to_vec()).await;
    // A partition that is created after the migrations has a validated constraint, which a restore checks.
    database.drop_days().await;
    database
        .execute("create table outbox_rest partition of outbox for values from (now()) to (maxvalue)")
        .await;
    // The payload takes under 0.9 MB as text, 1.1 MB as jsonb, and a few kilobytes as stored.
    let copy = "insert into outbox (aggregate_id, topic, payload) select 'a', 't', payload from source";
    let source = "create table source as select jsonb_agg('abcd'::text) || jsonb_agg(n % 10) as payload
                    from generate_series(1, 55000) n";
    database.execute(&format!("{source}; {copy}")).await;
    database::migrate(&database.pool().await, migrations("shop")).await.unwrap();
    database.execute(copy).await;
    let too_large = format!("update source set payload = to_jsonb(repeat('x', 970000)); {copy}");
    let refused = database.client().await.batch_execute(&too_large).await.unwrap_err();
    assert_eq!(refused.as_db_error().unwrap().constraint(), Some("outbox_payload_size"));

    let (restored, folder) = (testkit::database(Vec::new()).await, tempfile::tempdir().unwrap());
    let script = format!("pg_dump -Fc -f dump \"$DATABASE_URL\"; pg_restore -1 -d {} dump", restored.url);
    if database.run_with_pg_dump(&script, folder.path()).await {
        assert_eq!(restored.number(ROWS).await, database.number(ROWS).await);
    }
}

#[tokio::test]
async fn the_documented_command_restores_over_the_same_database() {
    let (database, folder) = (testkit::database(migrations("shop")).await, tempfile::tempdir().unwrap());
    outbox::setup_stream(&database.client().await).await.unwrap();
    database.execute("select outbox_append('a', 't', to_jsonb(n)) from generate_series(1, 50) n").await;
    let before = database.number(ROWS).await;
    if !database.run_with_pg_dump("pg_dump -Fc -f backup.dump \"$DATABASE_URL\"", folder.path()).await {
        return;
    }
    let later =
        "create table outbox_20991231 partition of outbox for values from ('2099-12-31') to ('2100-01-01');
                 select outbox_append('a', 't', '0')";
    database.execute(later).await;
    database.run_with_pg_dump(documented_restore(), folder.path()).await;
    assert_eq!(database.number(ROWS).await, before);
    outbox::check_stream(&database.client().await).await.unwrap().usable().unwrap();
}
