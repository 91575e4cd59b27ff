//! Applies each event of `KAFKA_TOPIC` once, as the consumers in `docs/outbox/consumers/` do. It also needs
//! `DATABASE_URL`, `KAFKA_BROKERS` and `CONSUMER_NAME`. Set `EVENT_ID_HEADER` for the records of another producer.

use std::env::var;

use brew_outbox::sea_orm::{ConnectionTrait, Database, DatabaseTransaction, DbBackend, Statement};
use brew_outbox::{CancellationToken, Consumer, Failure, KafkaOptions, Message, consumer::each};
use tokio::signal::unix::{SignalKind, signal};

#[derive(serde::Deserialize)]
struct Rating {
    id: String,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let db = Database::connect(var("DATABASE_URL")?).await?;
    let kafka = KafkaOptions::new(var("KAFKA_BROKERS")?);
    let mut consumer = Consumer::new(var("CONSUMER_NAME")?.leak(), &db, &kafka, &[&var("KAFKA_TOPIC")?]);
    if let Ok(header) = var("EVENT_ID_HEADER") {
        consumer = consumer.event_id_header(header.leak());
    }

    // A member that leaves its group hands its partitions over at once.
    let shutdown = CancellationToken::new();
    let mut terminate = signal(SignalKind::terminate())?;
    let stop_on_signal = async {
        terminate.recv().await;
        shutdown.cancel();
        Ok(())
    };
    tokio::try_join!(consumer.run(each(store), shutdown.clone()), stop_on_signal)?;
    Ok(())
}

async fn store(tx: &DatabaseTransaction, rating: Message<'_, Rating>) -> Result<(), Failure> {
    let sql = "insert into ratings_seen (id) values ($1)";
    let values = [rating.event.id.as_str().into()];
    tx.execute_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;
    Ok(())
}
