//! Deduplication by an event id alone: `accept`, and `Consumer::event_id_header`.

use brew_outbox::{Consumer, Message, accept, consumer::each};
use messaging::Record;
use sea_orm::{ConnectionTrait, TransactionTrait};

/// Checks `accept` with each database driver: SeaORM, SQLx and tokio-postgres.
#[tokio::test]
async fn accepted_event_id_is_remembered_only_if_the_transaction_commits() {
    let database = testkit::database(inbox::migrations()).await;
    let (mut client, pool) = (database.client().await, database.application_pool().await);
    for (commit, is_new) in [(false, true), (true, true), (true, false)] {
        let tx = pool.begin().await.unwrap();
        assert_eq!(accept(&tx, "c", "sea-orm").await.unwrap(), is_new);
        if commit { tx.commit().await } else { tx.rollback().await }.unwrap();
        let mut tx = pool.get_postgres_connection_pool().begin().await.unwrap();
        assert_eq!(accept(&mut tx, "c", "sqlx").await.unwrap(), is_new);
        if commit { tx.commit().await } else { tx.rollback().await }.unwrap();
        let tx = client.transaction().await.unwrap();
        assert_eq!(accept(&tx, "c", "tokio-postgres").await.unwrap(), is_new);
        if commit { tx.commit().await } else { tx.rollback().await }.unwrap();
    }
    assert!(accept(&pool.begin().await.unwrap(), "c", "").await.is_err());
}

#[tokio::test]
async fn consumer_deduplicates_cloudevents_by_source_and_id() {
    let (database, kafka) = (testkit::database(inbox::migrations()).await, testkit::kafka());
    let (pool, topic) = (database.application_pool().await, testkit::topic(&kafka, None).await);
    database.execute("create table seen (number integer); select inbox_accept('cloud', '/b 2')").await;
    let events =
        [("/a", "1", "1"), ("/b", "1", "20"), ("/a", "1", "1"), ("/b", "2", "300"), ("/a", "", "4000")];
    let records = events.map(|(source, id, payload)| {
        let headers = [("ce_source", source), ("ce_id", id), ("ce_type", "counted")].into_iter().collect();
        Record::new(&topic, b"", payload.as_bytes(), headers)
    });
    testkit::send(&kafka, records.into()).await;

    let handler = each(async |tx, message: Message<'_, i32>| {
        assert_eq!(message.envelope.event_type, "counted");
        tx.execute_unprepared(&format!("insert into seen values ({})", message.event)).await?;
        Ok(())
    });
    let consumer = Consumer::new("cloud", &pool, &kafka, &[&topic]).event_id_header("ce_id");
    assert_eq!(consumer.drain(handler).await.unwrap().dead_letters, 1);
    assert_eq!(database.number("select sum(number) from seen").await, 21);
}
