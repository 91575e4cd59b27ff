//! Tests that every outbox row survives a `pg_dump` backup and a restore. The tests restore with plain `pg_restore` and
//! with the documented commands.

use outbox::migrations;

const ROWS: &str = "select sum(hashtext(outbox::text)) from outbox";
/// The number of migrations in version 1.0.0.
const RELEASED: usize = 19;

/// Returns the shell commands from `docs/operations/recovery.md` that restore a shared schema.
fn documented_restore() -> &'static str {
    let blocks = include_str!("../../../../docs/operations/recovery.md").split("```");
    blocks.filter_map(|block| block.strip_prefix("sh")).find(|block| block.contains("drop table")).unwrap()
}

#[tokio::test]
async fn pg_restore_accepts_a_row_that_fits_the_payload_size_limit_only_when_compressed() {
    let database = testkit::database(migrations("shop")[..RELEASED].to_vec()).await;
    // A restore does not check rows against a constraint that is marked `NOT VALID`. Put the rows in a new partition,
    // because a new partition's copy of the size constraint is not marked that way.
    database.drop_days().await;
    database
        .execute("create table outbox_rest partition of outbox for values from (now()) to (maxvalue)")
        .await;
    // The payload takes under 0.9 MB as text, 1.1 MB as uncompressed jsonb, and a few kilobytes when compressed.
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
async fn documented_restore_command_returns_an_existing_database_to_the_state_of_the_backup() {
    let (database, folder) = (testkit::database(migrations("shop")).await, tempfile::tempdir().unwrap());
    outbox::cdc::setup_stream(&database.client().await).await.unwrap();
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
    outbox::cdc::check_stream(&database.client().await).await.unwrap().usable().unwrap();
}
