//! An event's whole path: written together with its business change, published, and applied exactly once.
//!
//! ```sh
//! DATABASE_URL=postgres://user:password@host/an_empty_database cargo run -p relay --example whole_way
//! ```
#![allow(clippy::print_stdout, reason = "an example")]

use std::{collections::BTreeMap, env, error::Error, future::ready, num::NonZeroUsize, sync::Arc};

use database::{Failure, Migration};
use events::{DecodeError, Envelope, Place, topic};
use inbox::{Accepted, Arrival};
use messaging::{
    ApplyError, ConsumeMode, Consumer, ConsumerOptions, EmbeddedBroker, HeldBack, KafkaOptions, Received,
};
use relay::{Mode, Setup, Source, Target, Wake};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, Statement, TransactionTrait, Value};
use tokio_util::sync::CancellationToken;

const TOPIC: &str = "library.loans.v1";
const GROUP: &str = "shelf";
const TABLES: &str = "create table books (title text primary key, holder text not null);
                      create table shelf (title text primary key, holder text not null)";

/// A consumed event's envelope, `Place` and payload. The `Place` is the topic, partition and offset at which the event
/// was first published.
type Loan = (Envelope, Place, serde_json::Value);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (published, applied) = whole_way(&env::var("DATABASE_URL")?).await?;
    println!("{published} event published, {applied} applied");
    Ok(())
}

/// Writes, publishes and consumes one event. Returns the number of events published and the number of records applied.
pub async fn whole_way(url: &str) -> Result<(usize, u64), Box<dyn Error>> {
    let shutdown = CancellationToken::new();
    let db_options = database::Options { url: url.into(), max_connections: 5, acquire_timeout_ms: 3000 };
    let tables = Migration::new("library_0001_create", TABLES, "drop table books, shelf");
    let all = [outbox::migrations("library"), inbox::migrations(), vec![tables]].concat();
    database::migrate_at(&db_options, all).await?;
    let db = database::connect(&db_options).await?;
    // Start an in-process Kafka broker with the event topic and its dead-letter topic. Both topics must also exist if
    // you use a real cluster.
    let broker = EmbeddedBroker::start(&[(TOPIC.to_owned(), 1), (topic::dead_letter(TOPIC, GROUP), 1)])?;
    let kafka = KafkaOptions { partitions: 1, ..KafkaOptions::new(broker.brokers()) };

    lend(&db, "Dune", "Ada").await?;

    // A real service would use `Mode::Forever`, spawn `relay::run` and `relay::upkeep` as background tasks, and call
    // `Wake::wake` after each commit.
    let setup = Setup {
        source: Source::new("library", url),
        target: Target { kafka: kafka.clone(), declared: BTreeMap::new() },
        options: relay::Options::default(),
        mode: Mode::UntilDrained,
        health: runtime::Health::default(),
        observer: None,
        wake: Wake::default(),
    };
    let relayed = relay::run(setup, shutdown.clone()).await?;

    // A real service would spawn this consumer and `inbox::run_pruner` as background tasks.
    let options = ConsumerOptions {
        group: GROUP.to_owned(),
        topics: vec![TOPIC.to_owned()],
        members: NonZeroUsize::MIN,
        batch_max_records: 500,
        batch_wait_ms: 5,
        dead_letter_aggregates_wait: false,
    };
    let apply = |batch: Vec<Arc<Loan>>| {
        let db = db.clone();
        async move { database::with_timeout(apply_loans(&db, &batch)).await.map_err(classify_error) }
    };
    let consumer = Consumer::new(&kafka, &options, GROUP, ConsumeMode::UntilIdle)?;
    let consumed = consumer.run(decode, apply, |_| ready(Ok(())), shutdown).await?;
    database::close(db).await;
    Ok((relayed.published, consumed.records))
}

/// Writes the business change and its event in one transaction.
async fn lend(db: &DatabaseConnection, title: &str, holder: &str) -> Result<(), Box<dyn Error>> {
    let tx = db.begin().await?;
    // This upsert locks the book's row, so that events of one book are published in the order of their commits.
    let lent = "insert into books values ($1, $2) on conflict (title) do update set holder = $2";
    tx.execute_raw(statement(lent, [title.into(), holder.into()])).await?;
    let event = outbox::NewEvent {
        aggregate_id: title.to_owned(),
        topic: TOPIC.to_owned(),
        event_type: "book.lent".to_owned(),
        payload: serde_json::json!({"holder": holder}),
        headers: BTreeMap::new(),
    };
    outbox::append_already_locked(&tx, vec![event]).await?;
    Ok(tx.commit().await?)
}

fn decode(record: &Received) -> Result<Loan, DecodeError> {
    let envelope = Envelope::from_headers(record.header_pairs())?;
    Ok((envelope, record.first_place(), serde_json::from_slice(&record.payload)?))
}

/// In one transaction, records the events in the inbox and applies them. Duplicates have no effect.
async fn apply_loans(db: &DatabaseConnection, batch: &[Arc<Loan>]) -> Result<Vec<HeldBack>, DbErr> {
    let tx = db.begin().await?;
    let arrivals: Vec<_> = batch.iter().map(|loan| Arrival::new(&loan.0, &loan.1, false)).collect();
    let accepted =
        inbox::accept(&tx, GROUP, inbox::Identity::EventId, &arrivals).await.map_err(
            |error| match error {
                inbox::Error::Accept(source) | inbox::Error::Waits(source) => source,
                other => DbErr::Custom(other.to_string()),
            },
        )?;
    for (loan, accepted) in batch.iter().zip(&accepted) {
        if *accepted == Accepted::New {
            let put = "insert into shelf values ($1, $2) on conflict (title) do update set holder = $2";
            let values = [loan.0.aggregate_id.as_str().into(), loan.2["holder"].as_str().into()];
            tx.execute_raw(statement(put, values)).await?;
        }
    }
    tx.commit().await?;
    Ok(HeldBack::of(accepted.iter().map(Accepted::blocked_reason)))
}

/// Classifies a database error for the consumer. The consumer retries transient errors. A data error turns the record
/// into a dead letter.
fn classify_error(error: DbErr) -> ApplyError {
    let reason = database::reason(&error);
    match database::failure(&error) {
        Failure::Conflict => ApplyError::Conflict(reason),
        Failure::Unavailable => ApplyError::Unavailable(reason),
        Failure::Data => ApplyError::Data(reason),
    }
}

fn statement(sql: &str, values: [Value; 2]) -> Statement {
    Statement::from_sql_and_values(DbBackend::Postgres, sql, values)
}
