//! A consumer's log, spans and metrics quote no event. Only its dead letters do.

use std::{collections::BTreeSet, io::Write, sync::Mutex};

use brew_outbox::{Consumer, Failure, KafkaOptions, Message, Relay, consumer::each};
use events::header;
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, Statement};
use testkit::{MARKER, Observer, TestDatabase};

const TEST: &str = "private_data::failures_of_a_handler_are_logged_without_the_events_values";
/// Selects the child process that runs the consumer, because a process can have only one log.
const TOPIC_VARIABLE: &str = "BREW_TEST_CONSUME_TOPIC";

const SCHEMA: &str = "
    create table customers (name text constraint no_addresses check (name !~ '@'));
    create function refuse(name text) returns void language plpgsql as $$
    begin
        raise warning 'checking %', name;
        raise 'no milk for %', name;
    end $$";

/// An event names a way to fail, and has a value for the error to quote.
async fn fail(tx: &DatabaseTransaction, message: Message<'_, (String, String)>) -> Result<(), Failure> {
    static ATTEMPTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let (way, value) = message.event;
    let is_first_attempt = ATTEMPTED.lock().unwrap().insert(way.clone());

    let sql = match way.as_str() {
        "cast" => "select $1::text::integer",
        "check" => "insert into customers values ($1)",
        "raise" => "select refuse($1)",
        "missing" => return Err(DbErr::RecordNotFound(value.clone()).into()),
        "reject" => return Err(Failure::dead_letter(value)),
        "retry" if is_first_attempt => return Err(Failure::retry(value)),
        "custom" if is_first_attempt => return Err(DbErr::Custom(value.clone()).into()),
        "table" if is_first_attempt => "insert into suppliers values ($1)",
        _ => return Ok(()),
    };
    tx.execute_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, [value.as_str().into()])).await?;
    Ok(())
}

async fn consume(topic: &str) {
    let guard = telemetry::init("consumer").unwrap();
    let pool = TestDatabase { url: std::env::var("DATABASE_URL").unwrap() }.application_pool().await;
    let kafka = KafkaOptions::new(std::env::var("KAFKA_BROKERS").unwrap());

    let mut consumer = Consumer::new("discreet", &pool, &kafka, &[topic]).isolate_failures();
    topic.clone_into(&mut consumer.options.group);
    consumer.drain(each(fail)).await.unwrap();

    std::io::stderr().write_all(telemetry::metrics::text().unwrap().as_bytes()).unwrap();
    tokio::task::spawn_blocking(|| guard.finish()).await.unwrap();
}

#[tokio::test]
async fn failures_of_a_handler_are_logged_without_the_events_values() {
    if let Ok(topic) = std::env::var(TOPIC_VARIABLE) {
        return consume(&topic).await;
    }

    let (database, kafka) = (testkit::database(Vec::new()).await, testkit::kafka());
    let topic = testkit::topic(&kafka, None).await;
    brew_outbox::migrate(&database.url, "library").await.unwrap();
    let events = format!(
        r#"{SCHEMA};
           select outbox_append(way, '{topic}', jsonb_build_array(way, '{MARKER}'), way, '{{"customer": "{MARKER}"}}')
             from unnest('{{cast, check, raise, missing, reject, retry, custom, table}}'::text[]) way;
           select outbox_append('wrong type', '{topic}', '"{MARKER}"')"#
    );
    database.execute(&events).await;
    Relay::new(&database.url, &kafka).drain().await.unwrap();

    let observer = Observer::new().await;
    let program = std::env::current_exe().unwrap();
    let settings = [
        (TOPIC_VARIABLE, topic.as_str()),
        ("DATABASE_URL", database.url.as_str()),
        ("KAFKA_BROKERS", kafka.brokers.as_str()),
    ];
    let consumer = observer.start(program.to_str().unwrap(), &["--exact", TEST, "--nocapture"], &settings);
    assert!(consumer.ended().await.success(), "{}", observer.log());

    observer.assert_output_lacks_marker();
    assert!(observer.has_spans());
    observer.until_logged(&["brew_consumer_"]).await;
    observer.until_logged(&["SQLSTATE 22P02", &topic, "event_id"]).await;
    observer.until_logged(&["SQLSTATE 23514", "no_addresses"]).await;
    observer.until_logged(&["SQLSTATE P0001", "refuse(text) line 4"]).await;
    observer.until_logged(&["Failure::retry", file!()]).await;
    observer.until_logged(&["suppliers", "does not exist"]).await;

    let dead_letters = testkit::read(&format!("{topic}.discreet.dlq")).await;
    let quoting =
        dead_letters.iter().filter(|record| record.header(header::DEAD_REASON).unwrap().contains(MARKER));
    let keys = BTreeSet::from_iter(quoting.map(|record| record.aggregate().unwrap()));
    assert_eq!(keys, BTreeSet::from(["cast", "missing", "raise", "reject", "wrong type"]));
}
