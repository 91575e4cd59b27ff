//! Writes, relays and consumes one event. Needs `DATABASE_URL` and `KAFKA_BROKERS`.

use brew_outbox::sea_orm::{self, ConnectionTrait, Database, DatabaseTransaction, TransactionTrait, raw_sql};
use brew_outbox::{Consumer, Event, Failure, KafkaOptions, Message, Relay, consumer::each};

const TOPIC: &str = "library.loans";

#[derive(serde::Serialize, serde::Deserialize)]
struct Loan {
    title: String,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::var("DATABASE_URL")?;
    let kafka = KafkaOptions::new(std::env::var("KAFKA_BROKERS")?);
    brew_outbox::migrate(&url, "library").await?;
    brew_outbox::create_topic(&kafka, TOPIC).await?;
    let db = Database::connect(&url).await?;
    db.execute_unprepared("create table if not exists loans (title text)").await?;
    db.execute_unprepared("create table if not exists reminders (title text)").await?;

    // The business change and its event share one transaction.
    let loan = Loan { title: "Dune".to_owned() };
    let tx = db.begin().await?;
    tx.execute_raw(raw_sql!(Postgres, "insert into loans values ({loan.title})")).await?;
    brew_outbox::append(&tx, Event::json(TOPIC, &loan.title, &loan)?).await?;
    tx.commit().await?;

    // A service spawns `run` instead of `drain`.
    Relay::new(&url, &kafka).drain().await?;
    let consumer = Consumer::new("reminders", &db, &kafka, &[TOPIC]);
    consumer.event_id_header("event-id").isolate_failures().drain(each(remind)).await?;
    Ok(())
}

/// Takes effect once per event, however often Kafka delivers it.
async fn remind(tx: &DatabaseTransaction, loan: Message<'_, Loan>) -> Result<(), Failure> {
    tx.execute_raw(raw_sql!(Postgres, "insert into reminders values ({loan.event.title})")).await?;
    Ok(())
}
