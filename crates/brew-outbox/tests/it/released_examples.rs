//! The Rust code in the last release's user docs must keep compiling. This file has the example program, the snippets,
//! and a use of each other item that those pages name. order-service's tests compile the service of `extend.md`.
#![expect(dead_code, reason = "the code is only compiled")]

#[path = "../../../../dev/compat/fixtures/1fbac7d6/library.rs"]
#[allow(unreachable_pub, reason = "SeaORM derives public items from the model")]
mod library;

use std::time::Duration;

use brew_outbox::{
    CancellationToken, Consumer, Due, Event, Failure, KafkaOptions, Message, NewEvent, Relay,
    consumer::{BatchHandler, ConsumeMode, each},
    sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction},
};

type AnyResult = Result<(), Box<dyn std::error::Error>>;

/// The calls that each database driver supports. `$tx` is the argument as the pages show it.
macro_rules! write_events {
    ($tx:expr) => {{
        brew_outbox::append($tx, Event::bytes("images", "cup-1", vec![0], "image/png")).await?;
        brew_outbox::append($tx, Event::tombstone("images", "cup-1").in_schema("brew")).await?;
        let _is_new: bool = brew_outbox::accept($tx, "app", "event-1").await?;

        let event = Event::json("orders", "order-42", &42)?.event_type("order.expired");
        brew_outbox::schedule($tx, "expire:order-42", Due::After(Duration::from_secs(900)), event).await?;
        let _was_waiting: bool = brew_outbox::cancel($tx, "expire:order-42").await?;
        let _was_waiting: bool = brew_outbox::cancel_in_schema($tx, "brew", "expire:order-42").await?;
        Ok(())
    }};
}

async fn write_with_sea_orm(tx: DatabaseTransaction) -> AnyResult {
    write_events!(&tx)
}

async fn write_with_sqlx(mut tx: sqlx::PgTransaction<'_>) -> AnyResult {
    write_events!(&mut tx)
}

async fn write_with_tokio_postgres(tx: tokio_postgres::Transaction<'_>) -> AnyResult {
    write_events!(&tx)
}

async fn append_a_batch(tx: DatabaseTransaction) -> AnyResult {
    let event = NewEvent {
        aggregate_id: "order-42".to_owned(),
        topic: "orders".to_owned(),
        event_type: "order.created".to_owned(),
        payload: serde_json::json!({}),
        headers: [("tenant".to_owned(), "7".to_owned())].into(),
    };
    brew_outbox::append_already_locked(&tx, vec![event]).await?;
    Ok(())
}

async fn run_a_relay(url: &str, mut kafka: KafkaOptions, shutdown: CancellationToken) -> AnyResult {
    let _telemetry = telemetry::init("app")?;
    kafka.client.insert("security_protocol".to_owned(), "SSL".into());

    let mut relay = Relay::new(url, &kafka);
    relay.format = brew_outbox::relay::RecordFormat::CloudEvents;
    relay.upkeep.lock_timeout_ms = 1000;
    tokio::spawn(relay.run(shutdown)).await??;
    Ok(())
}

async fn run_a_consumer(
    db: &DatabaseConnection,
    kafka: &KafkaOptions,
    shutdown: CancellationToken,
) -> AnyResult {
    let mut consumer =
        Consumer::new("loyalty", db, kafka, &["ratings"]).event_id_header("ce_id").isolate_failures();
    consumer.options.dead_letter_aggregates_wait = false;
    consumer.inbox.retention_ms = 0;
    consumer.inbox.longest_replay_ms = 0;
    tokio::spawn(consumer.run(each(fail), shutdown)).await??;
    Ok(())
}

async fn consume(consumer: Consumer, handler: impl BatchHandler, shutdown: CancellationToken) -> AnyResult {
    consumer.consume(&handler, ConsumeMode::Forever, shutdown).await?;
    Ok(())
}

async fn fail(tx: &DatabaseTransaction, rating: Message<'_, Option<i32>>) -> Result<(), Failure> {
    tx.execute_unprepared("select").await?;
    match rating.event {
        Some(_) => Err(Failure::retry("not yet")),
        None => Err(Failure::dead_letter("a tombstone")),
    }
}

async fn follow_up(tx: &DatabaseTransaction, rating: Message<'_, i32>) -> Result<(), Failure> {
    let points = Event::json("points", &rating.envelope.aggregate_id, &10)?;
    brew_outbox::append(tx, points.follow_up("loyalty", rating.envelope.event_id.0)?).await?;
    Ok(())
}

fn list_migrations() -> Vec<database::Migration> {
    outbox::migrations("app")
}
