//! Reads the database rows and Kafka records that the invariants need, and sends each one to a channel as a [`Fact`].

use std::pin::pin;

use events::{header, topic};
use futures::{TryStreamExt, future::try_join_all};
use messaging::{KafkaOptions, Received};
use tokio::sync::mpsc::Sender;
use tokio_postgres::Client;

use super::evidence::{Fact, Order, Record, Row, Stock};
use crate::{
    Result,
    error::Context,
    ranges::TIMEOUT,
    shop::{self, SERVICES, Servers},
    spool::{self, hash},
    topics,
};

const OUTBOX: &str = "
    select source, id, aggregate_id, topic, event_id, coalesce(event_type, payload->>'type', 'unknown') as event_type,
           published_at is not null as published
      from outbox";

/// Selects the events whose outbox rows were lost in a database restore, and whose effects were then rebuilt from
/// Kafka. The checks treat these events as published outbox rows.
const RECOVERED: &str = "
    select source, outbox_id as id, aggregate_id, topic, event_id, event_type, true as published from recovered_events";

const STOCK: &str = "
    select sku, opening, available, coalesce(restocked, 0)::bigint as restocked, coalesce(taken, 0)::bigint as taken
      from stock
      left join (select sku, sum(quantity) as restocked from restocks group by sku) deliveries using (sku)
      left join (select sku, sum(quantity) as taken
                   from reservation_lines join reservations using (order_id)
                  where status in ('reserved', 'committed') group by sku) reserved using (sku)";

const OPEN_CALLS: &str = "
    select order_id, operation || ' is ' || state || coalesce(': ' || last_error, '') as text
      from gateway_calls where state <> 'done'";

pub(super) struct Sources {
    orders: Client,
    inventory: Client,
    payments: Client,
    gateway: Client,
    kafka: KafkaOptions,
}

impl Sources {
    pub(super) async fn open(servers: &Servers) -> Result<Self> {
        Ok(Self {
            orders: servers.open_current(shop::ORDERS).await?,
            inventory: servers.open_current(shop::INVENTORY).await?,
            payments: servers.open_current(shop::PAYMENTS).await?,
            gateway: servers.open(shop::GATEWAY).await?,
            kafka: servers.kafka.clone(),
        })
    }

    /// The services' databases, in the order of [`SERVICES`].
    fn services(&self) -> [&Client; 3] {
        [&self.orders, &self.inventory, &self.payments]
    }

    /// Estimates how many rows and records [`Self::read`] will send.
    pub(super) async fn estimate(&self) -> Result<u64> {
        // Count five rows per order: the order, its reservation, its payment and two ledger entries.
        let mut facts: i64 =
            self.orders.query_one("select 5 * count(*) from orders", &[]).await?.try_get(0)?;
        for client in self.services() {
            let sql = "select (select count(*) from outbox) + (select count(*) from processed_outbox_ids)";
            facts += client.query_one(sql, &[]).await?.try_get::<_, i64>(0)?;
        }
        let topics = topic::ALL.map(|name| messaging::admin::offsets(&self.kafka, name, TIMEOUT));
        let partitions = try_join_all(topics).await.context("failed to read the topics")?;
        facts += partitions.iter().flatten().map(|range| range.end - range.start).sum::<i64>();
        Ok(facts.unsigned_abs())
    }

    /// Sends every row and record to the channel `facts`. The outboxes are read before the topics. This order ensures
    /// that every row seen as published already has its record in Kafka.
    pub(super) async fn read(&self, facts: Sender<Fact>) -> Result<()> {
        self.read_outboxes(&facts).await.context("failed to read an outbox")?;
        self.read_topics(&facts).await.context("failed to read the topics")?;
        self.read_effects(&facts).await
    }

    async fn read_outboxes(&self, facts: &Sender<Fact>) -> Result<()> {
        let fact = |row: &tokio_postgres::Row| {
            Fact::Row(Row {
                source: row.get("source"),
                id: row.get("id"),
                aggregate: row.get("aggregate_id"),
                topic: row.get("topic"),
                event_id: row.get("event_id"),
                event_type: row.get("event_type"),
                published: row.get("published"),
            })
        };
        for client in self.services() {
            stream(client, OUTBOX, facts, fact).await?;
            stream(client, RECOVERED, facts, fact).await?;
        }
        Ok(())
    }

    async fn read_topics(&self, facts: &Sender<Fact>) -> Result<()> {
        let specs = topics::topic_specs();
        let dead_letters = specs.iter().filter(|spec| spec.extra_bytes > 0).map(|spec| spec.name.as_str());
        let send = |facts: &mut Sender<Fact>, record| {
            // Ignore a failed send. It fails only if writing the temporary file has failed, and `spool::fill` returns
            // that error.
            let _closed = fact_of(&record).map(|fact| facts.blocking_send(fact).is_err());
        };
        let topics = topic::ALL.into_iter().chain(dead_letters);
        try_join_all(
            topics.map(|name| messaging::reader::fold(&self.kafka, name, TIMEOUT, facts.clone(), send)),
        )
        .await?;
        Ok(())
    }

    async fn read_effects(&self, facts: &Sender<Fact>) -> Result<()> {
        for (consumer, client) in self.services().into_iter().enumerate() {
            let name = SERVICES[consumer];
            let sql = format!("select event_id from processed_outbox_ids where consumer = '{name}'");
            stream(client, &sql, facts, |row| Fact::Processed { consumer, event_id: row.get("event_id") })
                .await?;
        }
        let sql = "select 'order-' || id as id, status, total_minor, currency from orders";
        stream(&self.orders, sql, facts, |row| {
            Fact::Order(Order {
                id: row.get("id"),
                status: row.get("status"),
                total_minor: row.get("total_minor"),
                currency: row.get("currency"),
            })
        })
        .await?;
        let sql = "select order_id, status from reservations";
        stream(&self.inventory, sql, facts, |row| Fact::Reservation {
            order: row.get("order_id"),
            status: row.get("status"),
        })
        .await?;
        stream(&self.inventory, STOCK, facts, |row| {
            Fact::Stock(Stock {
                sku: row.get("sku"),
                opening: row.get("opening"),
                available: row.get("available"),
                restocked: row.get("restocked"),
                taken: row.get("taken"),
            })
        })
        .await?;
        let sql = "select order_id, status from payments";
        stream(&self.payments, sql, facts, |row| Fact::Payment {
            order: row.get("order_id"),
            status: row.get("status"),
        })
        .await?;
        stream(&self.payments, OPEN_CALLS, facts, |row| Fact::OpenCall {
            order: row.get("order_id"),
            text: row.get("text"),
        })
        .await?;
        let sql = "select reference, operation, amount_minor, currency from ledger";
        stream(&self.gateway, sql, facts, |row| Fact::LedgerEntry {
            order: row.get("reference"),
            operation: row.get("operation"),
            amount_minor: row.get("amount_minor"),
            currency: row.get("currency"),
        })
        .await?;
        let sql = "select reference from authorizations where status = 'authorized'";
        stream(&self.gateway, sql, facts, |row| Fact::OpenAuthorization { order: row.get("reference") }).await
    }
}

async fn stream(
    client: &Client,
    sql: &str,
    facts: &Sender<Fact>,
    fact: impl Fn(&tokio_postgres::Row) -> Fact,
) -> Result<()> {
    let mut rows = pin!(client.query_raw(sql, std::iter::empty::<i32>()).await?);
    while let Some(row) = rows.try_next().await? {
        spool::send(facts, fact(&row)).await?;
    }
    Ok(())
}

fn fact_of(record: &Received) -> Option<Fact> {
    let text = |name| record.header(name).unwrap_or_default();
    let event_id = text(header::EVENT_ID).parse().ok();
    if !topic::ALL.contains(&record.topic.as_str()) {
        return event_id.map(Fact::DeadLetter);
    }
    Some(Fact::Record(Record {
        place: record.place().to_string(),
        topic: record.topic.clone(),
        partition: record.partition,
        partition_count: record.partition_count(),
        source: text(header::OUTBOX_SOURCE).to_owned(),
        id: text(header::OUTBOX_ID).parse().unwrap_or_default(),
        event_id,
        key: String::from_utf8_lossy(&record.key).into_owned(),
        payload_hash: hash(&record.payload),
    }))
}
