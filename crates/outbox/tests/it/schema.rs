//! Tests of the outbox table's constraints and defaults, and of the schema properties that must never change.

use outbox::{Session, admin::status, migrations};
use testkit::session_options;

use crate::claims::claim_pending;

/// The required columns are `aggregate_id`, `topic` and `payload`.
#[tokio::test]
async fn outbox_insert_needs_values_for_only_three_columns() {
    let database = testkit::database(migrations("shop")).await;
    let client = database.client().await;
    client
        .batch_execute(
            "insert into outbox (aggregate_id, topic, payload) values
                 ('a', 't', '{\"type\": \"told\"}'), ('a', 't', '{\"x\": 1}'), ('a', 't', '[1]');",
        )
        .await
        .unwrap();
    let mut session = Session::connect(&session_options(&database.url)).await.unwrap();
    let claim = claim_pending(&mut session, 10).await;
    let rows = claim.rows().unwrap();
    let types: Vec<&str> = rows.iter().map(|row| row.event_type).collect();
    assert_eq!(types, ["told", "unknown", "unknown"]);
    assert!(rows.iter().all(|row| row.source == "shop" && !row.event_id.is_nil()));
    drop(claim);
    let status = status(&client).await.unwrap();
    assert_eq!((status.total, status.pending, status.published), (3, 3, 0));
}

#[tokio::test]
async fn postgres_rejects_the_insert_of_an_oversized_or_invalid_outbox_row() {
    let database = testkit::database(migrations("shop")).await;
    let client = database.client().await;
    let long = "x".repeat(970_000);
    // Each number takes 10 bytes in the table, but 131,072 bytes as text in a Kafka record.
    let numbers = ["1e131071"; 200].join(",");
    for (insert, constraint) in [
        (
            "(aggregate_id, topic, payload) values (repeat('a', 2500), 't', '{}')".to_owned(),
            "outbox_names_size",
        ),
        (
            "(aggregate_id, topic, payload) values ('a', repeat('t', 2500), '{}')".to_owned(),
            "outbox_names_size",
        ),
        (
            "(aggregate_id, topic, payload, event_type) values ('a', 't', '{}', repeat('e', 2500))"
                .to_owned(),
            "outbox_names_size",
        ),
        (format!("(aggregate_id, topic, payload) values ('a', 't', '\"{long}\"')"), "outbox_payload_size"),
        (
            format!(
                "(aggregate_id, topic, payload, headers) values ('a', 't', '1', '{{\"n\": \"{long}\"}}')"
            ),
            "outbox_payload_size",
        ),
        (format!("(aggregate_id, topic, payload) values ('a', 't', '[{numbers}]')"), "outbox_payload_size"),
        (
            format!("(aggregate_id, topic, payload, headers) values ('a', 't', '1', '[{numbers}]')"),
            "outbox_payload_size",
        ),
    ] {
        let insert = format!("insert into outbox {insert}");
        let error = client.batch_execute(&insert).await.unwrap_err();
        assert_eq!(error.as_db_error().unwrap().constraint(), Some(constraint));
    }
    for (arguments, wrong) in [
        ("'', 't', '{}'".to_owned(), "aggregate_id must have 1 to 255 characters, and has 0"),
        ("'a', '', '{}'".to_owned(), "topic must be"),
        ("'a', 'no spaces', '{}'".to_owned(), "and is \"no spaces\""),
        (format!("'a', '{}', '{{}}'", "t".repeat(250)), "topic must be"),
        ("'a', 't', '{}', null, '[1]'".to_owned(), "headers must be an object, and are of type array"),
        (
            "'a', 't', '{}', null, jsonb_build_object('a', repeat('x', 20000))".to_owned(),
            "headers must have at most",
        ),
    ] {
        let append = format!("select outbox_append({arguments})");
        let error = client.batch_execute(&append).await.unwrap_err();
        let message = error.as_db_error().unwrap().message();
        assert!(message.starts_with("outbox_append: ") && message.contains(wrong), "{message}");
    }
    let nothing = "insert into outbox (aggregate_id, topic, payload) values (null, 't', '{}')";
    let error = client.batch_execute(nothing).await.unwrap_err();
    assert_eq!(error.as_db_error().unwrap().column(), Some("aggregate_id"));
    let date =
        "insert into outbox (aggregate_id, topic, payload, created_at) values ('a', 't', '{}', 'infinity')";
    let error = client.batch_execute(date).await.unwrap_err();
    assert_eq!(error.as_db_error().unwrap().constraint(), Some("outbox_created_at_sane"));
    let two_states = "insert into outbox (aggregate_id, topic, payload, published_at, parked_at, last_error)
                      values ('a', 't', '{}', now(), now(), 'x')";
    let error = client.batch_execute(two_states).await.unwrap_err();
    assert_eq!(error.as_db_error().unwrap().constraint(), Some("outbox_one_state"));
}

/// The table has only two check constraints, because Postgres parses each of them again for every INSERT and UPDATE.
/// The generated `shard` column uses bigint constants instead of casts to bigint, because Postgres would also evaluate
/// those casts each time. The test also checks that a small row fires no trigger.
#[tokio::test]
async fn insert_of_a_small_row_evaluates_only_two_check_constraints() {
    let database = testkit::database(migrations("shop")).await;
    let client = database.client().await;
    let rules = "select coalesce(string_agg(conname, ' ' order by conname), '') from pg_constraint
                  where conrelid = 'outbox'::regclass and contype = 'c'";
    let rules: String = client.query_one(rules, &[]).await.unwrap().get(0);
    assert_eq!(rules, "outbox_names_size outbox_one_state");
    let triggers = "select count(*) from information_schema.triggers
                     where event_object_table = 'outbox' and event_manipulation in ('INSERT', 'UPDATE')
                       and (event_manipulation = 'UPDATE' or action_condition is null)";
    assert_eq!(database.number(triggers).await, 0, "only a large new row runs a trigger");
    let casts =
        "select count(*) from pg_attrdef d join pg_attribute a on attrelid = adrelid and attnum = adnum
                  where adrelid = 'outbox'::regclass and attname = 'shard'
                    and pg_get_expr(adbin, adrelid) like '%)::bigint%'";
    assert_eq!(database.number(casts).await, 0);
}

/// Publishers look for pending rows only above an id called the watermark. With a sequence cache, a writer could get an
/// id below the watermark, and publishers would miss its row. The test also checks that the number of shards and an
/// aggregate's shard have not changed.
#[tokio::test]
async fn migrations_leave_the_id_sequence_uncached() {
    let database = testkit::database_without_template(migrations("shop")).await;
    let cache = "select cache_size from pg_sequences where sequencename = 'outbox_id_seq'";
    assert_eq!(database.number(cache).await, 1);
    assert_eq!(database.number("select count(*) from outbox_shard").await, i64::from(outbox::SHARDS));
    // `order-43` has hashed to shard 13 since the first version of Brew.
    let shard = "insert into outbox (aggregate_id, topic, payload) values ('order-43', 't', '{}')
                 returning shard::bigint";
    assert_eq!(database.number(shard).await, 13);
}

/// The test also runs the migrations in two sessions at once.
#[tokio::test]
async fn migrations_are_repeatable_and_reversible() {
    let database = testkit::database_without_template(migrations("shop")).await;
    let pool = database.pool().await;
    database::migrate(&pool, migrations("shop")).await.unwrap();
    database::revert(&pool, migrations("shop")).await.unwrap();
    assert_eq!(database.number("select count(*) from pg_class where relname like 'outbox%'").await, 0);
    let (one, two) = tokio::join!(
        database::migrate(&pool, migrations("shop")),
        database::migrate(&pool, migrations("shop"))
    );
    one.unwrap();
    two.unwrap();
    assert_eq!(database.number("select count(*) from outbox").await, 0);
}

#[tokio::test]
async fn migration_rejects_an_invalid_outbox_name() {
    let database = testkit::database(Vec::new()).await;
    let pool = database.pool().await;
    assert!(database::migrate(&pool, migrations("It's mine")).await.is_err());
}

#[tokio::test]
async fn outbox_functions_use_the_tables_of_their_own_schema_whatever_the_search_path() {
    let database = testkit::database(migrations("shop")).await;
    let client = database.client().await;
    client.batch_execute("create schema app; set search_path = app").await.unwrap();
    for migration in migrations("app") {
        client.batch_execute(&migration.up).await.unwrap();
    }
    for path in ["public", "''"] {
        let append = format!("set search_path = {path}; select app.outbox_append('a', 't', '{{}}')");
        client.batch_execute(&append).await.unwrap();
        let name: String = client.query_one("select app.outbox_source_name()", &[]).await.unwrap().get(0);
        assert_eq!(name, "app");
    }
    assert_eq!(database.number("select count(*) from app.outbox").await, 2);
    assert_eq!(database.number("select count(*) from public.outbox").await, 0);

    client.batch_execute("set search_path = public; truncate app.outbox").await.unwrap();
    assert_eq!(database.number("select life from app.outbox_bound").await, 1);
    assert_eq!(database.number("select life from public.outbox_bound").await, 0);
}

#[tokio::test]
async fn schema_sql_file_creates_the_same_schema_as_the_migrations() {
    let migrated = testkit::database_without_template(migrations("unnamed")).await;
    migrated.drop_days().await;
    let written = testkit::database(Vec::new()).await;
    written.client().await.batch_execute(include_str!("../../schema.sql")).await.unwrap();
    let (migrated, written) = (migrated.outbox_definitions().await, written.outbox_definitions().await);
    assert!(migrated.len() > 100);
    let differences: Vec<_> = migrated.symmetric_difference(&written).collect();
    assert!(differences.is_empty(), "{differences:#?}");
}
