//! A draining consumer dead-letters an event that fails alone, and retries everything else.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use brew_outbox::{Consumer, Failure, Message, Relay, consumer::each};
use events::header;
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, Statement};
use testkit::{TestDatabase, until};

const REFUSE: &str = "
    create function refuse() returns trigger language plpgsql as $$ begin raise 'no milk'; end $$";
const NOTES: &str = "
    create table notes (note text primary key);
    create view short_notes as select * from notes where length(note) < 2 with check option";
const INSERT_LONG_NOTE: &str =
    "insert into notes select string_agg(md5(n::text), '') from generate_series(1, 200) n";

struct Fixture {
    database: TestDatabase,
    topic: String,
    consumer: Consumer,
}

impl Fixture {
    async fn new() -> Self {
        let database = testkit::database(Vec::new()).await;
        brew_outbox::migrate(&database.url, "library").await.unwrap();
        database.execute(&format!("create table seen (number integer); {REFUSE}")).await;

        let kafka = testkit::kafka();
        let topic = testkit::topic(&kafka, None).await;
        let mut consumer = Consumer::new("isolating", &database.application_pool().await, &kafka, &[&topic]);
        consumer.options.group.clone_from(&topic);
        Self { database, topic, consumer }
    }

    /// Publishes the numbers from 1 to `last`. Numbers that differ by 50 share a key.
    async fn publish(&self, last: i32) {
        let topic = &self.topic;
        let append = format!(
            "select outbox_append((n % 50)::text, '{topic}', to_jsonb(n)) from generate_series(1, {last}) n"
        );
        self.database.execute(&append).await;
        Relay::new(&self.database.url, &testkit::kafka()).drain().await.unwrap();
    }

    async fn applied(&self) -> i64 {
        self.database.number("select count(*) from seen").await
    }

    async fn dead_letter_reasons(&self) -> Vec<String> {
        let dead_letters = testkit::read(&format!("{}.isolating.dlq", self.topic)).await;
        dead_letters.iter().map(|record| record.header(header::DEAD_REASON).unwrap().to_owned()).collect()
    }
}

async fn record(tx: &DatabaseTransaction, message: Message<'_, i32>) -> Result<(), Failure> {
    tx.execute_unprepared(&format!("insert into seen values ({})", message.event)).await?;
    Ok(())
}

#[tokio::test]
async fn each_listed_error_dead_letters_its_event_and_holds_its_key() {
    let causes = [
        ("trigger", "no milk"),
        ("deferred trigger", "no milk"),
        ("missing row", "are updated"),
        ("conversion", "mismatched types"),
        ("index", "index row"),
        ("view", "check option"),
    ];
    for (cause, reason) in causes {
        let fixture = Fixture::new().await;
        let timing = if cause == "deferred trigger" { "initially deferred" } else { "" };
        let trigger = format!(
            "create constraint trigger refuse after insert on seen {timing}
                for each row when (new.number = 13) execute function refuse()"
        );
        fixture.database.execute(&format!("{trigger}; {NOTES}")).await;
        fixture.publish(100).await;

        let handler = each(async |tx, message: Message<'_, i32>| match (cause, message.event) {
            ("missing row", 13) => Err(DbErr::RecordNotUpdated.into()),
            ("conversion", 13) => {
                let text =
                    tx.query_one_raw(Statement::from_string(DbBackend::Postgres, "select 'x'")).await?;
                Ok(text.unwrap().try_get_by_index::<i32>(0).map(drop)?)
            }
            ("index", 13) => Ok(tx.execute_unprepared(INSERT_LONG_NOTE).await.map(drop)?),
            ("view", 13) => {
                Ok(tx.execute_unprepared("insert into short_notes values ('ab')").await.map(drop)?)
            }
            _ => record(tx, message).await,
        });
        fixture.consumer.clone().drain(handler).await.unwrap();

        let reasons = fixture.dead_letter_reasons().await;
        assert_eq!((fixture.applied().await, reasons.len()), (98, 2), "{cause}");
        assert!(reasons[0].contains(reason), "{reasons:?}");
        assert!(reasons[1].starts_with("waits behind"), "{reasons:?}");
    }
}

#[tokio::test]
async fn listed_error_that_passes_at_once_makes_no_dead_letter() {
    let fixture = Fixture::new().await;
    fixture.publish(1).await;

    let attempts = AtomicUsize::new(0);
    let handler = each(async |tx, message: Message<'_, i32>| match attempts.fetch_add(1, Relaxed) {
        0 | 1 => Err(DbErr::RecordNotUpdated.into()),
        _ => record(tx, message).await,
    });
    assert_eq!(fixture.consumer.clone().drain(handler).await.unwrap().dead_letters, 0);
    assert_eq!(fixture.applied().await, 1);
}

/// Stores the time of each attempt in a sequence, which a rollback does not undo.
const TIME_ATTEMPTS: &str = "
    create sequence attempted_at;
    create function note_attempt() returns trigger language plpgsql
        as $$ begin perform setval('attempted_at', extract(epoch from now())::bigint); return null; end $$;
    create trigger note_attempt before insert on processed_outbox_ids execute function note_attempt()";

/// Asserts that the consumer keeps retrying after `fault` and `dead_letters`, and that `fix` heals it.
async fn assert_retries(isolates: bool, fault: &str, dead_letters: usize, fix: &str) {
    let fixture = Fixture::new().await;
    fixture.database.execute(&format!("{TIME_ATTEMPTS}; {fault}")).await;
    fixture.publish(50).await;
    let mut consumer = fixture.consumer.clone();
    if !isolates {
        let pool = fixture.database.application_pool().await;
        consumer = Consumer::with_options("isolating", &pool, &testkit::kafka(), consumer.options);
    }
    let drain = tokio::spawn(consumer.drain(each(record)));

    let last_attempt = async || fixture.database.number("select last_value from attempted_at").await;
    until("the first attempt", async || (last_attempt().await > 1).then_some(())).await;
    let has_dead_letters = async || (fixture.dead_letter_reasons().await.len() >= dead_letters).then_some(());
    until("the dead letters", has_dead_letters).await;
    let later = last_attempt().await + 3;
    until("a later attempt", async || (last_attempt().await >= later).then_some(())).await;

    fixture.database.execute(fix).await;
    assert_eq!(drain.await.unwrap().unwrap().dead_letters as usize, dead_letters);
    assert_eq!(fixture.applied().await as usize, 50 - dead_letters);
}

#[tokio::test]
async fn outage_of_an_event_type_is_retried_after_four_dead_letters() {
    let fault = "create trigger refuse before insert on seen execute function refuse()";
    assert_retries(true, fault, 4, "drop function refuse cascade").await;
}

#[tokio::test]
async fn other_errors_and_other_consumers_make_no_dead_letter() {
    let fix = "drop function refuse cascade";
    let one_event = "
        create trigger refuse before insert on seen for each row when (new.number = 13) execute function refuse()";
    let own_statement =
        "create trigger refuse before insert on processed_outbox_ids for each row execute function refuse()";
    // Near a wraparound of transaction ids, every write fails with the SQLSTATE of a value that is too long.
    let wraparound = format!(
        "create or replace function refuse() returns trigger language plpgsql
             as 'begin raise program_limit_exceeded; end'; {own_statement}"
    );

    tokio::join!(
        assert_retries(false, one_event, 0, fix),
        assert_retries(true, own_statement, 0, fix),
        assert_retries(true, &wraparound, 0, fix),
        assert_retries(true, "drop table seen", 0, "create table seen (number integer)"),
    );
}
