//! Tests that an appended event is stored if and only if the business change in the same transaction is stored.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use outbox::{NewEvent, append_already_locked, migrations};
use sea_orm::{ConnectionTrait, TransactionTrait};
use serde_json::json;
use testkit::{TestDatabase, until};
use uuid::{Uuid, Variant, Version};

async fn shop() -> TestDatabase {
    let database = testkit::database(migrations("shop")).await;
    database.client().await.batch_execute("create table sale (id bigint primary key)").await.unwrap();
    database
}

fn sold(aggregate: &str) -> NewEvent {
    NewEvent {
        aggregate_id: aggregate.to_owned(),
        topic: "shop.v1".to_owned(),
        event_type: "sold".to_owned(),
        payload: json!({"n": 1}),
        headers: BTreeMap::new(),
    }
}

async fn rows(database: &TestDatabase) -> (i64, i64) {
    let sales = database.number("select count(*) from sale").await;
    (sales, database.number("select count(*) from outbox").await)
}

#[tokio::test]
async fn business_change_and_appended_event_become_visible_together_on_commit() {
    let database = shop().await;
    let tx = database.pool().await.begin().await.unwrap();
    tx.execute_unprepared("insert into sale values (1)").await.unwrap();
    let id = append_already_locked(&tx, vec![sold("sale-1")]).await.unwrap()[0];
    assert_eq!(rows(&database).await, (0, 0));
    tx.commit().await.unwrap();
    assert_eq!(rows(&database).await, (1, 1));
    assert_eq!(database.number("select id from outbox where source = 'shop'").await, id.0);
}

#[tokio::test]
async fn append_rejects_an_invalid_event_with_an_error_that_names_the_field() {
    let database = shop().await;
    let tx = database.pool().await.begin().await.unwrap();
    let headers = BTreeMap::from([("note".to_owned(), "x".repeat(20_000))]);
    for (event, field) in [
        (sold(""), "aggregate_id must"),
        (sold(&"x".repeat(256)), "aggregate_id must"),
        (NewEvent { topic: "no spaces".to_owned(), ..sold("sale-1") }, "topic must"),
        (NewEvent { event_type: String::new(), ..sold("sale-1") }, "event_type must"),
        (NewEvent { event_type: "x".repeat(1025), ..sold("sale-1") }, "event_type must"),
        (NewEvent { headers, ..sold("sale-1") }, "headers must"),
    ] {
        let error = append_already_locked(&tx, vec![event]).await.unwrap_err().to_string();
        assert!(error.starts_with(field), "{error}");
    }
    append_already_locked(&tx, vec![sold("sale-1")]).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(rows(&database).await, (0, 1));
}

#[tokio::test]
async fn neither_business_change_nor_event_is_stored_if_one_of_the_two_inserts_fails() {
    let database = shop().await;
    let pool = database.pool().await;

    let tx = pool.begin().await.unwrap();
    tx.execute_unprepared("insert into sale values (1)").await.unwrap();
    // This append fails, because Postgres rejects U+0000 in text.
    assert!(append_already_locked(&tx, vec![sold("sale-\0")]).await.is_err());
    assert!(tx.commit().await.is_err() || rows(&database).await == (0, 0));

    let tx = pool.begin().await.unwrap();
    append_already_locked(&tx, vec![sold("sale-1")]).await.unwrap();
    assert!(tx.execute_unprepared("insert into sale values (null)").await.is_err());
    drop(tx);
    assert_eq!(rows(&database).await, (0, 0));
}

#[tokio::test]
async fn neither_business_change_nor_event_is_stored_if_the_connection_is_lost_between_them() {
    let database = shop().await;
    let tx = database.pool().await.begin().await.unwrap();
    tx.execute_unprepared("insert into sale values (1)").await.unwrap();
    let killed = "select count(pg_terminate_backend(pid)) from pg_stat_activity
                   where datname = current_database() and pid <> pg_backend_pid() and state like 'idle in%'";
    assert_eq!(database.number(killed).await, 1);
    assert!(append_already_locked(&tx, vec![sold("sale-1")]).await.is_err());
    assert!(tx.commit().await.is_err());
    assert_eq!(rows(&database).await, (0, 0));
}

#[tokio::test]
async fn batch_append_stores_its_events_unchanged_and_in_order() {
    let database = shop().await;
    let tx = database.pool().await.begin().await.unwrap();
    let events: Vec<NewEvent> = (0..500)
        .map(|n| {
            let headers = BTreeMap::from([("traceparent".to_owned(), format!("t-{n}"))]);
            NewEvent { payload: json!({"n": n, "text": "\u{1f980} \"'"}), headers, ..sold("sale-1") }
        })
        .collect();
    let ids = append_already_locked(&tx, events).await.unwrap();
    tx.commit().await.unwrap();
    assert!(ids.is_sorted() && ids.len() == 500);
    let query = "select count(*) from (
                     select (payload->>'n')::bigint as n, row_number() over (order by id) - 1 as position,
                            headers->>'traceparent' as trace
                       from outbox) r
                  where r.n = r.position and r.trace = 't-' || r.n";
    assert_eq!(database.number(query).await, 500);
}

/// `outbox_append` locks the aggregate before it takes an id from the sequence. The ids of one aggregate's events are
/// therefore in commit order.
#[tokio::test]
async fn outbox_append_waits_until_an_earlier_writer_of_the_same_aggregate_commits() {
    let database = shop().await;
    let first = database.client().await;
    let second = database.client().await;
    let call = "select outbox_append('sale-1', 'shop.v1', '{}')";
    first.batch_execute("begin").await.unwrap();
    let id: i64 = first.query_one(call, &[]).await.unwrap().get(0);

    let waiting = tokio::spawn(async move { second.query_one(call, &[]).await.unwrap().get::<_, i64>(0) });
    let blocked = "select count(*) from pg_locks where locktype = 'advisory' and not granted
                      and database = (select oid from pg_database where datname = current_database())";
    until("the second writer to wait", async || (database.number(blocked).await > 0).then_some(())).await;
    // An append to a different aggregate does not wait.
    assert!(database.number("select outbox_append('sale-2', 'shop.v1', '{}')").await > id);
    first.batch_execute("commit").await.unwrap();
    assert!(waiting.await.unwrap() > id);
}

/// The writer's role gets only the privileges that docs/operations/privileges.md lists.
#[tokio::test]
async fn writer_with_only_the_documented_privileges_can_append() {
    let database = testkit::database(migrations("shop")).await;
    let (server, name) = database.url.rsplit_once('/').unwrap();
    let role = format!("writer_{name}");
    let grants = format!(
        "create role {role} login password 'brew';
         grant insert, select (id) on outbox to {role};
         grant usage on sequence outbox_id_seq to {role}"
    );
    database.client().await.batch_execute(&grants).await.unwrap();
    let url = format!("postgres://{role}:brew@{}/{name}", server.split_once('@').unwrap().1);
    let writer = testkit::TestDatabase { url }.client().await;
    let append = "insert into outbox (aggregate_id, topic, payload) values ('a', 't', '{}');
                  select outbox_append('a', 't', '{}')";
    writer.batch_execute(append).await.unwrap();
    assert_eq!(database.number("select count(*) from outbox").await, 2);
}

#[tokio::test]
async fn every_writer_gets_an_event_id_of_version_7() {
    let database = shop().await;
    let tx = database.pool().await.begin().await.unwrap();
    append_already_locked(&tx, vec![sold("rust")]).await.unwrap();
    tx.commit().await.unwrap();
    let writes = "
        insert into outbox (aggregate_id, topic, payload) select 'plain', 't', '{}' from generate_series(1, 1000);
        select outbox_append('function', 't', '{}');
        select outbox_schedule('timer', now() + interval '1 year', 'timer', 't', '{}')";
    database.execute(writes).await;

    let ids = "select event_id, now() from outbox union select event_id, now() from outbox_timers";
    let rows = database.client().await.query(ids, &[]).await.unwrap();
    assert_eq!(rows.len(), 1003);
    for row in rows {
        let id: Uuid = row.get("event_id");
        assert_eq!(id.get_version(), Some(Version::SortRand), "{id}");
        assert_eq!(id.get_variant(), Variant::RFC4122, "{id}");

        let created = SystemTime::UNIX_EPOCH + Duration::from_secs(id.get_timestamp().unwrap().to_unix().0);
        let now: SystemTime = row.get("now");
        assert!((now - Duration::from_hours(1)..now + Duration::from_secs(1)).contains(&created), "{id}");
    }
}

#[tokio::test]
async fn migration_to_time_ordered_ids_keeps_the_rows_in_their_files() {
    let mut before = migrations("shop");
    let later =
        before.split_off(before.iter().position(|one| one.name.ends_with("time_ordered_ids")).unwrap());
    let database = testkit::database_without_template(before).await;
    database.execute("select outbox_append('a', 't', '{}')").await;
    let client = database.client().await;
    let stored = async || {
        let sql = "select concat_ws(' ', pg_relation_filenode(tableoid), ctid, event_id) from outbox";
        client.query_one(sql, &[]).await.unwrap().get::<_, String>(0)
    };
    let old = stored().await;

    client.batch_execute(&later[0].up).await.unwrap();
    assert_eq!(stored().await, old);
}
