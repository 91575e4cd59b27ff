//! A writer that sends its event to Kafka itself, without a publisher. It stores the outbox row as already published,
//! so that no publisher sends it.

use std::time::Duration;

use anyhow::{Context, bail};
use clap::ValueEnum;
use events::{Event, OrderId, header, topic};
use local_dev::profile::kafka_options;
use messaging::{Headers, Record, producer::Producer};
use tokio::time::Instant;
use tokio_postgres::Client;
use uuid::Uuid;

use crate::sample_orders::order_created;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum WriteOrder {
    /// Send the event to Kafka, then store the order in Postgres.
    KafkaFirst,
    /// Store the order in Postgres, then send the event to Kafka.
    DbFirst,
}

impl WriteOrder {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::KafkaFirst => "kafka-first",
            Self::DbFirst => "db-first",
        }
    }
}

const TIMEOUT: Duration = Duration::from_secs(20);

/// Writes an order to either Kafka or Postgres, whichever `way` puts first. Then aborts the process before the second
/// write.
pub(super) async fn write_and_abort(way: WriteOrder, database: &str, brokers: &str) -> anyhow::Result<()> {
    let mut client = operations::connect(database).await?;
    let next = "
        select nextval(pg_get_serial_sequence('orders', 'id')) as order_id, nextval('outbox_id_seq') as outbox_id";
    let row = client.query_one(next, &[]).await?;
    let (order_id, outbox_id) = (OrderId(row.get("order_id")), row.get("outbox_id"));
    let draft = Draft { order_id, outbox_id, event_id: Uuid::new_v4() };
    match way {
        WriteOrder::KafkaFirst => draft.send(brokers).await?,
        WriteOrder::DbFirst => draft.store(&mut client).await?,
    }
    std::process::abort();
}

/// An order that should reach both Postgres and Kafka.
struct Draft {
    order_id: OrderId,
    outbox_id: i64,
    event_id: Uuid,
}

impl Draft {
    fn event(&self) -> Event {
        order_created(self.order_id, "latte", 420)
    }

    async fn send(&self, brokers: &str) -> anyhow::Result<()> {
        let (event, key) = (self.event(), self.order_id.to_string());
        let payload = serde_json::to_vec(&event)?;
        let headers = Headers::default()
            .with(header::OUTBOX_ID, self.outbox_id.to_string())
            .with(header::AGGREGATE_ID, &key)
            .with(header::OUTBOX_SOURCE, "order-service")
            .with(header::EVENT_ID, self.event_id.to_string())
            .with(header::EVENT_TYPE, event.event_type())
            .with(header::CONTENT_TYPE, header::JSON);
        let record = Record::new(topic::ORDERS, key.as_bytes(), &payload, headers);
        let mut producer = Producer::connect(&kafka_options(brokers)?, "dual-write", TIMEOUT).await?;
        let outcome = producer.send(vec![record], Instant::now() + TIMEOUT).await;
        if outcome.acks.iter().flatten().count() == 0 {
            bail!("Kafka did not acknowledge the event: {outcome:?}");
        }
        Ok(())
    }

    async fn store(&self, client: &mut Client) -> anyhow::Result<()> {
        let tx = client.transaction().await?;
        let order = "
            insert into orders (id, customer, status, total_minor, currency, version, idempotency_key,
                                request_fingerprint)
            overriding system value values ($1, 'dual-write', 'pending', 420, 'EUR', 1, $2, '')";
        tx.execute(order, &[&self.order_id.0, &self.event_id.to_string()]).await?;
        let line = "
            insert into order_lines (order_id, position, sku, quantity, unit_price_minor)
            values ($1, 0, 'latte', 1, 420)";
        tx.execute(line, &[&self.order_id.0]).await?;
        let event = self.event();
        let published_row = "
            insert into outbox (id, aggregate_id, topic, payload, event_id, event_type, published_at)
            values ($1, $2, $3, $4, $5, $6, clock_timestamp())";
        let payload = serde_json::to_value(&event)?;
        let (aggregate, topic) = (self.order_id.to_string(), topic::ORDERS);
        let values: [&(dyn tokio_postgres::types::ToSql + Sync); 6] =
            [&self.outbox_id, &aggregate, &topic, &payload, &self.event_id, &event.event_type()];
        tx.execute(published_row, &values).await.context("failed to record the event as published")?;
        tx.commit().await?;
        Ok(())
    }
}
