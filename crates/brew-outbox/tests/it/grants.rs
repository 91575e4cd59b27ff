//! A consumer whose role has only the manual's grants.

use brew_outbox::{Consumer, Failure, Message, consumer::each};
use events::header;
use messaging::{Headers, Record};
use testkit::TestDatabase;

const PRIVILEGES: &str = include_str!("../../../../docs/operations/privileges.md");

/// What the manual of version 1.6.0 grants to a Rust consumer with default settings.
const RELEASED_GRANTS: &str = "grant select, insert, update, delete on processed_outbox_ids to ratings;
                               grant select, insert, update on inbox_offsets to ratings";

async fn log_in_with(database: &TestDatabase, grants: &str) -> TestDatabase {
    let role = format!("consumer_{}", database.name());
    database.execute(&format!("create role {role} login password 'brew'")).await;
    database.execute(&grants.replace("ratings", &role)).await;

    let address = database.url.rsplit('@').next().unwrap();
    TestDatabase { url: format!("postgres://{role}:brew@{address}") }
}

/// Rejects the first of a key's two events, and redrives it. Returns the number of dead letters.
async fn reject_and_redrive(database: &TestDatabase, login: &TestDatabase) -> u64 {
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let record = |payload: &'static [u8], headers| Record::new(&topic, b"a", payload, headers);
    let with_id = |id| Headers::default().with(header::EVENT_ID, id);
    let pool = login.application_pool().await;
    let consumer = Consumer::new("granted", &pool, &kafka, &[&topic]).event_id_header(header::EVENT_ID);

    testkit::send(&kafka, vec![record(b"1", with_id("first")), record(b"2", with_id("second"))]).await;
    let reject_first = each(async |_, message: Message<'_, u8>| match message.event {
        1 => Err(Failure::dead_letter("not yet")),
        _ => Ok(()),
    });
    let dead_letters = consumer.clone().drain(reject_first).await.unwrap().dead_letters;

    let origin = testkit::read(&topic).await[0].place().to_string();
    testkit::send(&kafka, vec![record(b"1", with_id("first").with(header::REDRIVEN_FROM, origin))]).await;
    consumer.drain(each(async |_, _: Message<'_, u8>| Ok(()))).await.unwrap();
    assert_eq!(database.number("select count(*) from dead_letter_waits").await, 0);
    assert_eq!(database.number("select count(*) from processed_outbox_ids").await, 2);
    dead_letters
}

#[tokio::test]
async fn documented_grants_suffice_to_hold_and_release_a_key() {
    let database = testkit::database(inbox::migrations()).await;
    let section = PRIVILEGES.split("## ").find(|section| section.starts_with("Consumer")).unwrap();
    let grants: String = section.split("```").filter_map(|block| block.strip_prefix("sql")).collect();
    let login = log_in_with(&database, &grants).await;
    assert_eq!(reject_and_redrive(&database, &login).await, 2);
}

#[tokio::test]
async fn migrate_lets_an_existing_consumer_role_hold_keys() {
    let mut released = inbox::migrations();
    released.truncate(12);
    let database = testkit::database_without_template(released).await;
    let login = log_in_with(&database, RELEASED_GRANTS).await;

    outbox::install::install(&database.client().await, &inbox::migrations(), None).await.unwrap();
    assert_eq!(reject_and_redrive(&database, &login).await, 2);
}

#[tokio::test]
async fn consumer_whose_role_cannot_hold_keys_still_consumes() {
    let database = testkit::database(inbox::migrations()).await;
    let login = log_in_with(&database, RELEASED_GRANTS).await;
    assert_eq!(reject_and_redrive(&database, &login).await, 1);
}

#[tokio::test]
async fn drain_names_the_missing_grant_on_the_offsets() {
    let database = testkit::database(inbox::migrations()).await;
    let login = log_in_with(&database, "grant select, insert on processed_outbox_ids to ratings").await;
    let kafka = testkit::kafka();
    let topic = testkit::topic(&kafka, None).await;
    let consumer = Consumer::new("granted", &login.application_pool().await, &kafka, &[&topic]);

    let error = consumer.drain(each(async |_, _: Message<'_, u8>| Ok(()))).await.unwrap_err();
    assert!(error.to_string().contains("inbox_offsets"), "{error}");
}
