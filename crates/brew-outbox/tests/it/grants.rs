//! A consumer whose role has only the manual's grants.

use brew_outbox::{Consumer, Failure, Message, consumer::each};
use events::header;
use messaging::{Headers, Record};
use testkit::TestDatabase;

const PRIVILEGES: &str = include_str!("../../../../docs/operations/privileges.md");

async fn log_in_as_consumer(database: &TestDatabase) -> TestDatabase {
    let role = format!("consumer_{}", database.name());
    database.execute(&format!("create role {role} login password 'brew'")).await;

    let section = PRIVILEGES.split("## ").find(|section| section.starts_with("Consumer")).unwrap();
    for grants in section.split("```").filter_map(|block| block.strip_prefix("sql")) {
        database.execute(&grants.replace("ratings", &role)).await;
    }

    let address = database.url.rsplit('@').next().unwrap();
    TestDatabase { url: format!("postgres://{role}:brew@{address}") }
}

#[tokio::test]
async fn documented_grants_suffice_to_hold_and_release_a_key() {
    let database = testkit::database(inbox::migrations()).await;
    let pool = log_in_as_consumer(&database).await.application_pool().await;
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let record = |headers| Record { topic: &topic, key: b"a", payload: b"null", headers };
    let with_id = |id| Headers::default().with(header::EVENT_ID, id);
    let mut consumer = Consumer::new("granted", &pool, &kafka, &[&topic]).event_id_header(header::EVENT_ID);
    consumer.options.dead_letter_aggregates_wait = true;

    testkit::send(&kafka, vec![record(with_id("first")), record(with_id("second"))]).await;
    let reject = each(async |_, _: Message<'_, ()>| Err(Failure::dead_letter("not yet")));
    assert_eq!(consumer.clone().drain(reject).await.unwrap().dead_letters, 2);
    assert_eq!(database.number("select count(*) from dead_letter_waits").await, 2);

    let origin = testkit::read(&topic).await[0].place().to_string();
    testkit::send(&kafka, vec![record(with_id("first").with(header::REDRIVEN_FROM, origin))]).await;
    consumer.drain(each(async |_, _: Message<'_, ()>| Ok(()))).await.unwrap();
    assert_eq!(database.number("select count(*) from dead_letter_waits").await, 0);
    assert_eq!(database.number("select count(*) from processed_outbox_ids").await, 2);
}
