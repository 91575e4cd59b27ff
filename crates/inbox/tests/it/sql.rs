//! The SQL functions that consumers in other languages call.

use inbox::migrations;
use sea_orm::TransactionTrait;
use tokio_postgres::{Client, error::SqlState};

async fn accept(client: &Client, consumer: &str, id: &str) -> Result<bool, tokio_postgres::Error> {
    Ok(client.query_one("select inbox_accept($1, $2)", &[&consumer, &id]).await?.get(0))
}

async fn accept_batch(client: &Client, ids: &[&str]) -> Vec<String> {
    let rows = client.query("select inbox_accept_batch('c', $1)", &[&ids]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

/// The test also checks that the SQL functions store the same UUID for an id as the Rust code does.
#[tokio::test]
async fn inbox_sql_functions_accept_an_event_id_once_per_consumer() {
    let database = testkit::database(migrations()).await;
    let (client, uuid) = (database.client().await, "0B9F6C1E-5d0a-4c57-9f43-2a6e8d1b7c30");
    let lookalikes = [
        "0b9f6c1e5d0a4c579f432a6e8d1b7c30",
        "zb9f6c1e-5d0a-4c57-9f43-2a6e8d1b7c30",
        "--------------------------------0000",
    ];
    for id in [uuid, "17", "Größe ☕", &"long".repeat(9000)].into_iter().chain(lookalikes) {
        client.batch_execute("begin").await.unwrap();
        assert!(accept(&client, "c", id).await.unwrap());
        client.batch_execute("rollback").await.unwrap();
        for (consumer, is_new) in [("c", true), ("c", false), ("other", true)] {
            assert_eq!(accept(&client, consumer, id).await.unwrap(), is_new, "{id}");
        }
        let stored = "select from processed_outbox_ids where (outbox_id, source, event_id) = (0, '', $1)";
        assert_eq!(client.query(stored, &[&inbox::event_uuid(id)]).await.unwrap().len(), 2, "{id}");
    }
    assert_eq!(inbox::event_uuid(uuid).to_string(), uuid.to_lowercase());

    assert_eq!(
        accept_batch(&client, &["z", "17", "a", "z", &uuid.to_lowercase(), "m"]).await,
        ["z", "a", "m"]
    );
    assert_eq!(accept_batch(&client, &[]).await, [""; 0]);
    assert!(!accept(&client, "c", "a").await.unwrap());
}

#[tokio::test]
async fn inbox_sql_functions_reject_invalid_arguments() {
    let client = testkit::database(migrations()).await.client().await;
    for (call, named) in [
        ("inbox_accept('c', null)", "event_id"),
        ("inbox_accept('c', '')", "event_id"),
        ("inbox_accept('', 'a')", "consumer"),
        ("inbox_accept(null, 'a')", "consumer"),
        ("inbox_accept_batch('c', null)", "event_ids"),
        ("inbox_accept_batch('c', '{a, null}')", "event_ids"),
        ("inbox_accept_batch('c', '{a, \"\"}')", "event_ids"),
        ("inbox_prune('c', null)", "older_than"),
        ("inbox_prune('c', '-1 day')", "older_than"),
        ("inbox_prune('c', '29')", "older_than"),
        ("inbox_prune('c', '23 hours')", "older_than"),
    ] {
        let error = client.batch_execute(&format!("select {call}")).await.unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::INVALID_PARAMETER_VALUE), "{call}");
        assert!(error.as_db_error().unwrap().message().contains(named), "{call}");
    }
}

#[tokio::test]
async fn inbox_accepts_only_one_of_two_concurrent_deliveries_at_every_isolation_level() {
    let database = testkit::database(migrations()).await;
    let (first, second) = (database.client().await, database.client().await);
    for level in ["read committed", "repeatable read", "serializable"] {
        for end in ["commit", "rollback"] {
            let (id, begin) = (format!("{level} {end}"), format!("begin isolation level {level}"));
            for client in [&first, &second] {
                client.batch_execute(&begin).await.unwrap();
            }
            assert_eq!(accept_batch(&first, &[&id]).await, [&*id]);
            let (accepted, ()) = tokio::join!(accept(&second, "c", &id), async {
                let waiting = "select count(*) from pg_stat_activity
                                where datname = current_database() and wait_event_type = 'Lock'";
                testkit::until("the second to wait", async || {
                    (database.number(waiting).await == 1).then_some(())
                })
                .await;
                first.batch_execute(end).await.unwrap();
            });
            match accepted {
                Ok(is_new) => assert_eq!(is_new, end == "rollback", "{id}"),
                Err(error) => {
                    assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
                    assert!(level != "read committed" && end == "commit", "{id}");
                }
            }
            second.batch_execute("commit").await.unwrap();
        }
    }
}

/// Each call deletes at most `max_rows` ids.
#[tokio::test]
async fn inbox_prune_function_deletes_only_the_old_ids_of_the_given_consumer() {
    let database = testkit::database(migrations()).await;
    database
        .execute(
            "select inbox_accept(consumer, n::text) from generate_series(1, 3) n, unnest('{c, other}'::text[]) consumer;
             update processed_outbox_ids set processed_at = now() - interval '30 days';
             select inbox_accept('c', 'recent')",
        )
        .await;
    for deleted in [2, 1, 0] {
        assert_eq!(database.number("select inbox_prune('c', '29 days', 2)").await, deleted);
    }
    assert_eq!(database.number("select count(*) from processed_outbox_ids").await, 4);
}

#[tokio::test]
async fn inbox_accepts_no_event_while_its_primary_key_is_missing() {
    let database = testkit::database(migrations()).await;
    database.execute("alter table processed_outbox_ids drop constraint processed_outbox_ids_pkey").await;
    for call in ["select inbox_accept('c', 'a')", "select inbox_accept_batch('c', '{a}')"] {
        assert!(database.client().await.batch_execute(call).await.is_err(), "{call}");
    }
    let (tx, envelope) = (database.pool().await.begin().await.unwrap(), crate::envelope(1, "a", 1));
    let error = inbox::accept(
        &tx,
        "c",
        inbox::Identity::OutboxRow,
        &[inbox::Arrival { envelope: &envelope, first_place: None, redriven_from: None, partition_count: 0 }],
    )
    .await;
    let Err(inbox::Error::Accept(error)) = error else { panic!("{error:?}") };
    assert_eq!(database::failure(&error), database::Failure::Unavailable);
}
