//! Text that the database's encoding cannot hold stops no consumer.

use std::time::Duration;

use brew_outbox::{Consumer, Failure, Message, accept, consumer::each};
use database::Decider;
use events::{Envelope, header};
use inbox::decisions::{Action, DeadLetter};
use messaging::Record;
use sea_orm::ConnectionTrait;

#[tokio::test]
async fn consumer_applies_and_blocks_keys_outside_the_encoding() {
    let database = testkit::database_encoded("win1252", inbox::migrations()).await;
    let pool = database.application_pool().await;
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    database.execute("create table seen (number integer)").await;
    let events = [("茶", "1"), ("茶", "13"), ("茶", "20"), ("a\0", "30"), ("水", "400"), ("é", "5000")];
    let records = events.map(|(key, number)| {
        let id = inbox::event_uuid(number).to_string();
        let headers = [
            (header::OUTBOX_ID, number),
            (header::OUTBOX_SOURCE, "店"),
            (header::EVENT_ID, id.as_str()),
            (header::EVENT_TYPE, "数"),
            (header::AGGREGATE_ID, key),
        ];
        Record::new(&topic, key.as_bytes(), number.as_bytes(), headers.into_iter().collect())
    });
    testkit::send(&kafka, records.into()).await;

    let handler = each(async |tx, message: Message<'_, i32>| {
        tx.execute_unprepared(&format!("insert into seen values ({})", message.event)).await?;
        if matches!(message.event, 13) { Err(Failure::dead_letter("凶\0")) } else { Ok(()) }
    });
    let consumer = Consumer::new("tea", &pool, &kafka, &[&topic]);
    let drained = tokio::time::timeout(Duration::from_secs(60), consumer.drain(handler)).await.unwrap();
    assert_eq!(drained.unwrap().dead_letters, 3);
    assert_eq!(database.number("select sum(number) from seen").await, 5401);

    let mut client = database.client().await;
    let places = inbox::decisions::blocking_positions(&client, "tea", &topic, "茶").await.unwrap();
    let place = &places[0];
    let record = testkit::read(&topic).await.into_iter().find(|record| record.place() == *place).unwrap();
    let event = Envelope::from_headers(record.header_pairs()).unwrap();
    let letter = DeadLetter { place, origin: place, first_place: place, event: Some(&event) };
    let decider = Decider { who: "ada", why: "unlucky" };
    inbox::decisions::record_decision(&mut client, "tea", Action::Discard, letter, decider).await.unwrap();

    let held =
        inbox::holds::held_records(&pool, "tea", "tea", &["茶".to_owned()], &places[1], 10).await.unwrap();
    assert_eq!(Vec::from_iter(held.iter().map(|(_, key)| key)), ["茶"]);
}

#[tokio::test]
async fn ids_and_keys_outside_the_encoding_are_stored_as_the_sql_functions_store_them() {
    let database = testkit::database_encoded("latin1", inbox::migrations()).await;
    database.execute("select inbox_accept('c', 'é')").await;
    let mut client = database.client().await;
    let tx = client.transaction().await.unwrap();
    for (id, is_new) in [("é", false), ("茶", true), ("茶", false), ("a\0", true)] {
        assert_eq!(accept(&tx, "c", id).await.unwrap(), is_new, "{id}");
    }

    let key = "茶\\é\n".repeat(100);
    let stored: String = tx.query_one("select inbox_text($1)", &[&key.as_bytes()]).await.unwrap().get(0);
    assert_eq!(stored, inbox::escape_text(&key));
}
