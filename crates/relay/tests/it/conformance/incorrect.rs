//! Deliberately incorrect relays. Each makes one common mistake.

use std::time::Duration;

use events::header;
use messaging::{Headers, KafkaOptions, Record, producer::Producer};
use testkit::TestDatabase;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// Marks rows before sending them. A row that Kafka rejects is no longer pending, so it is never retried.
    MarksBeforeAck,
    /// Reads only rows above the last id that it saw. It therefore misses a row with a lower id that commits later.
    CursorById,
    /// Locks rows instead of shards, so a second replica can send an aggregate's later rows first. A delay between the
    /// fetch and the send simulates a slow broker.
    LocksRows,
    /// Locks and fetches in one statement. The statement takes its snapshot before it gets the lock. It can therefore
    /// return rows that another replica has marked as published in between. A delay between the snapshot and the lock
    /// simulates a busy server.
    LocksAndReadsAtOnce,
}

impl Mistake {
    /// The query for pending rows with ids above `$1`.
    fn fetch_sql(self) -> &'static str {
        match self {
            Self::MarksBeforeAck | Self::CursorById => {
                "select id, aggregate_id, topic from outbox
                  where published_at is null and id > $1 order by id limit 100"
            }
            Self::LocksRows => {
                "select id, aggregate_id, topic from outbox
                  where published_at is null and id > $1 order by id limit 100
                    for update skip locked"
            }
            Self::LocksAndReadsAtOnce => {
                "with snapshot as materialized (select pg_sleep_for('5 ms')),
                      locked as materialized (
                          select shard from snapshot, outbox_shard order by random()
                             for update of outbox_shard skip locked limit 8)
                 select id, aggregate_id, topic from outbox join locked using (shard)
                  where published_at is null and id > $1 order by id limit 100"
            }
        }
    }
}

const MARK: &str = "update outbox set published_at = clock_timestamp() where id = any ($1)";

pub(crate) async fn run(
    mistake: Mistake,
    database: TestDatabase,
    kafka: KafkaOptions,
    shutdown: CancellationToken,
) {
    let client = database.client().await;
    client.batch_execute("set application_name = 'brew-relay'").await.unwrap();
    let timeout = Duration::from_secs(10);
    let mut producer = Producer::connect(&kafka, "wrong", timeout).await.unwrap();
    let mut cursor = 0i64;
    while !shutdown.is_cancelled() {
        client.batch_execute("begin").await.unwrap();
        let rows = client.query(mistake.fetch_sql(), &[&cursor]).await.unwrap();
        let ids: Vec<i64> = rows.iter().map(|row| row.get(0)).collect();
        if mistake == Mistake::MarksBeforeAck {
            client.execute(MARK, &[&ids]).await.unwrap();
            client.batch_execute("commit; begin").await.unwrap();
        }
        if mistake == Mistake::LocksRows {
            client.batch_execute("select pg_sleep_for(interval '20 ms' * random())").await.unwrap();
        }
        let texts: Vec<(&str, &str, String)> =
            rows.iter().zip(&ids).map(|(row, id)| (row.get(1), row.get(2), id.to_string())).collect();
        let records: Vec<Record<'_>> =
            texts.iter().map(|(aggregate, topic, id)| record(aggregate, topic, id)).collect();
        let outcome = producer.send(records, Instant::now() + timeout).await;
        let acked: Vec<i64> =
            ids.iter().zip(&outcome.acks).filter(|(_, ack)| ack.is_some()).map(|(id, _)| *id).collect();
        client.execute(MARK, &[&acked]).await.unwrap();
        client.batch_execute("commit").await.unwrap();
        if mistake == Mistake::CursorById {
            cursor = ids.last().copied().unwrap_or(cursor);
        }
        producer.refresh_topics(timeout).await.unwrap();
    }
    producer.retire().await;
}

fn record<'a>(aggregate: &'a str, topic: &'a str, id: &'a str) -> Record<'a> {
    let headers = Headers::default().with(header::AGGREGATE_ID, aggregate).with(header::OUTBOX_ID, id);
    Record::new(topic, aggregate.as_bytes(), b"{}", headers)
}
