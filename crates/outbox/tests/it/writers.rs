//! Tests of the recipes in docs/outbox/writers.md, and of common mistakes that writers make with database drivers.

use futures::{StreamExt, stream};
use outbox::migrations;
use testkit::{TestDatabase, until};
use tokio_postgres::{AsyncMessage, NoTls, types::Type};

async fn until_one_waits(database: &TestDatabase) {
    let sql = "select count(*) from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'";
    until("a waiting writer", async || (database.number(sql).await == 1).then_some(())).await;
}

/// The event is stored despite the warning.
#[tokio::test]
async fn outbox_append_warns_about_a_payload_that_was_json_encoded_twice() {
    let database = testkit::database(migrations("shop")).await;
    let (client, mut connection) = tokio_postgres::connect(&database.url, NoTls).await.unwrap();
    let payloads = [r#""{\"a\": 1}""#, "[1]", "null", "7", r#""text""#];
    let append = async move {
        for payload in payloads {
            client
                .execute("select outbox_append('a', 't', $1::text::jsonb, '', 'null')", &[&payload])
                .await
                .unwrap();
        }
    };
    let ((), messages) =
        tokio::join!(append, stream::poll_fn(|context| connection.poll_message(context)).collect::<Vec<_>>());
    let [Ok(AsyncMessage::Notice(warning))] = messages.as_slice() else { panic!("{messages:?}") };
    assert!(warning.message().contains("encoded twice"));
    assert_eq!(
        database.number("select count(*) from outbox where event_type is null and headers = '{}'").await,
        5
    );

    let envelope = events::Envelope {
        outbox_id: events::OutboxId(1),
        source: "shop".to_owned(),
        event_id: events::EventId(uuid::Uuid::nil()),
        event_type: "unknown".to_owned(),
        aggregate_id: "a".to_owned(),
        trace: [].into(),
    };
    let [twice, others @ ..] =
        payloads.map(|payload| envelope.decode(payload.as_bytes()).unwrap_err().to_string());
    assert!(
        twice.contains("encoded twice") && others.iter().all(|cause| cause.contains("not a JSON object"))
    );
}

/// JDBC, Npgsql and SQLAlchemy declare a string parameter as `varchar` or `text`. Postgres needs an explicit cast to
/// convert these types to `jsonb`.
#[tokio::test]
async fn outbox_append_accepts_varchar_and_text_parameters_with_the_documented_cast() {
    let client = testkit::database(migrations("shop")).await.client().await;
    for kind in [Type::VARCHAR, Type::TEXT] {
        let sql = "select outbox_append($1, $2, cast($3 as jsonb), $4, cast($5 as jsonb))";
        let append = client.prepare_typed(sql, &vec![kind; 5]).await.unwrap();
        assert_eq!(client.execute(&append, &[&"a", &"t", &"{}", &"rated", &"{}"]).await.unwrap(), 1);
    }
}

#[tokio::test]
async fn bulk_insert_and_single_append_each_wait_until_the_other_has_committed() {
    let database = testkit::database(migrations("shop")).await;
    let single = "select outbox_append('a7', 't', '{}')";
    let bulk = "
        select outbox_lock_all_aggregates();
        insert into outbox (aggregate_id, topic, payload) select 'a' || n, 't', '{}' from generate_series(1, 50000) n";
    let (one, other) = (database.client().await, database.client().await);
    for (first, second) in [(single, bulk), (bulk, single)] {
        one.batch_execute(&format!("begin; {first}")).await.unwrap();
        let drawn = database.number("select last_value from outbox_id_seq").await;
        let commit = async {
            until_one_waits(&database).await;
            assert_eq!(database.number("select last_value from outbox_id_seq").await, drawn);
            one.batch_execute("commit").await
        };
        tokio::try_join!(other.batch_execute(second), commit).unwrap();
    }
    assert_eq!(database.number("select count(*) from outbox").await, 100_002);
}

/// The test covers both a first call that commits and a first call that rolls back.
#[tokio::test]
async fn append_once_function_stores_exactly_one_event_when_the_call_is_retried() {
    let database = testkit::database(Vec::new()).await;
    // The role is named brew, so its default search path would hide a missing `brew.`.
    database.execute(&format!("alter database {} set search_path = public", database.name())).await;
    let (first, retry) = (database.client().await, database.client().await);
    outbox::install::install(&first, &migrations("shop"), Some("brew")).await.unwrap();
    first.batch_execute(include_str!("../../../../docs/outbox/writers/append_once.sql")).await.unwrap();
    for end in ["commit", "rollback"] {
        let append = format!("select append_once('{end}', '{end}', 't', '{{}}')");
        first.batch_execute(&format!("begin; {append}")).await.unwrap();
        let finish = async {
            until_one_waits(&database).await;
            first.batch_execute(end).await
        };
        tokio::try_join!(retry.batch_execute(&append), finish).unwrap();
        assert_eq!(
            database.number(&format!("select count(*) from brew.outbox where aggregate_id = '{end}'")).await,
            1
        );
    }
}
