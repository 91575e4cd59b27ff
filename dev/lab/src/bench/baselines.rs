//! Baselines: the throughput of Postgres alone and of Kafka alone on this machine. Each baseline uses only one server,
//! whereas a relay has to do the work of both.

use std::time::Instant;

use anyhow::{bail, ensure};
use events::header;
use futures::TryStreamExt;
use messaging::{Record, producer::Producer};
use tokio_postgres::{Client, Statement};

use super::{
    args::Args,
    drain::vacuum_and_checkpoint,
    environment::{Environment, Part, TIMEOUT},
    meter::{Measurement, Meter, wait_for_quiet},
    seed::{self, aggregates, payload},
};

/// The textbook table and index for a polled outbox, plus the extra columns that the `seed` module fills.
const TABLE: &str = "
    create table outbox (
        id           bigserial   not null,
        aggregate_id text        not null,
        topic        text        not null,
        payload      jsonb       not null,
        event_type   text        not null,
        headers      jsonb       not null,
        created_at   timestamptz not null default now(),
        published_at timestamptz null,
        constraint outbox_pkey primary key (id)
    );
    create index outbox_unpublished on outbox (id) where published_at is null";

const FETCH: &str = "
    select id, aggregate_id, topic, payload::text, event_type, headers::text from outbox
     where published_at is null order by id limit $1 for update skip locked";

const MARK: &str = "update outbox set published_at = now() where id = any ($1::bigint[])";

/// The number of rows that the Postgres baseline fetches and marks in one transaction.
const BATCH: i64 = 1000;

/// The maximum number of records that wait for their acks at once.
const SEND_BATCH: usize = 10_000;

/// The Kafka baseline multiplies `--events` by this factor. Otherwise, a round would end too quickly to measure.
const PRODUCE_FACTOR: u64 = 3;

const WARMUPS: u64 = 6;

/// The Postgres baseline: a naive poller that fetches and marks rows in one loop, and sends nothing to Kafka.
pub(crate) struct FetchAndMark<'e> {
    env: &'e Environment,
    client: Client,
    fetch: Statement,
    mark: Statement,
    pub(crate) rounds: Vec<Measurement>,
}

impl<'e> FetchAndMark<'e> {
    pub(crate) async fn open(env: &'e Environment) -> anyhow::Result<Self> {
        let client = env.create_database(Part::FetchAndMark).await?;
        client.batch_execute(TABLE).await?;
        let (fetch, mark) = (client.prepare(FETCH).await?, client.prepare(MARK).await?);
        Ok(Self { env, client, fetch, mark, rounds: Vec::new() })
    }

    pub(crate) async fn round(&mut self, args: &Args) -> anyhow::Result<()> {
        seed::fill(self.env, Part::FetchAndMark, "none", args.events, 10).await?;
        vacuum_and_checkpoint(&self.client).await?;
        wait_for_quiet(self.env, args.quiet_wait).await?;
        let meter_client = self.env.connect(Part::FetchAndMark).await?;
        let meter = Meter::start(self.env, None, &meter_client).await?;
        let began = Instant::now();
        let mut done = 0;
        while let rows @ 1.. = self.fetch_and_mark_batch().await? {
            done += rows;
        }
        ensure!(done == args.events, "fetch and mark: {done} rows instead of {}", args.events);
        let seconds = began.elapsed().as_secs_f64();
        self.rounds.push(meter.stop(args.events, seconds, &meter_client).await?);
        Ok(())
    }

    async fn fetch_and_mark_batch(&mut self) -> anyhow::Result<u64> {
        let tx = self.client.transaction().await?;
        let ids: Vec<i64> = {
            let rows = tx.query_raw(&self.fetch, [BATCH]).await?;
            rows.map_ok(|row| row.get::<_, i64>("id")).try_collect().await?
        };
        let marked = tx.execute(&self.mark, &[&ids]).await?;
        tx.commit().await?;
        Ok(marked)
    }
}

/// The Kafka baseline: sends records through the relay's producer, without reading them from Postgres.
pub(crate) struct Produce<'e> {
    env: &'e Environment,
    meter_client: Client,
    topic: String,
    producer: Producer,
    rounds: Vec<Measurement>,
}

impl<'e> Produce<'e> {
    /// Connects to Kafka and warms up the broker with `WARMUPS` unmeasured rounds of `events` records each. The warm-up
    /// lets a new broker's JVM compile the code that handles produce requests.
    pub(crate) async fn open(env: &'e Environment, events: u64) -> anyhow::Result<Self> {
        let meter_client = env.create_database(Part::Produce).await?;
        let topic = env.create_topic(Part::Produce).await?;
        let mut producer = Producer::connect(&env.kafka()?, "brew-bench", TIMEOUT).await?;
        let records: Vec<OwnedRecord> = build_records(events).collect();
        for _ in 0..WARMUPS {
            send(&mut producer, &topic, &records).await?;
        }
        Ok(Self { env, meter_client, topic, producer, rounds: Vec::new() })
    }

    pub(crate) async fn round(&mut self, args: &Args) -> anyhow::Result<()> {
        // Build the records before the measurement starts. A relay spends no time on generating events, so including
        // that time would make the comparison unfair.
        let events = args.events * PRODUCE_FACTOR;
        let records: Vec<OwnedRecord> = build_records(args.events).collect();
        wait_for_quiet(self.env, args.quiet_wait).await?;
        let meter = Meter::start(self.env, None, &self.meter_client).await?;
        let began = Instant::now();
        for _ in 0..PRODUCE_FACTOR {
            send(&mut self.producer, &self.topic, &records).await?;
        }
        let seconds = began.elapsed().as_secs_f64();
        self.rounds.push(meter.stop(events, seconds, &self.meter_client).await?);
        Ok(())
    }

    pub(crate) async fn close(self) -> Vec<Measurement> {
        self.producer.retire().await;
        self.rounds
    }
}

/// A Kafka record that owns its key, payload and headers, unlike the borrowing [`Record`].
pub(crate) struct OwnedRecord {
    pub(crate) key: String,
    pub(crate) payload: String,
    pub(crate) headers: [(&'static str, String); 7],
}

impl OwnedRecord {
    /// Builds the record of event `number`, with every header that a relay sends.
    pub(crate) fn new(number: u64, key: String, event_type: &str, payload: String) -> Self {
        let headers = [
            (header::OUTBOX_ID, number.to_string()),
            (header::AGGREGATE_ID, key.clone()),
            (header::OUTBOX_SOURCE, "bench".to_owned()),
            (header::EVENT_ID, uuid::Uuid::new_v4().to_string()),
            (header::EVENT_TYPE, event_type.to_owned()),
            (header::CONTENT_TYPE, header::JSON.to_owned()),
            (header::TRACEPARENT, seed::traceparent(true)),
        ];
        Self { key, payload, headers }
    }

    fn record<'a>(&'a self, topic: &'a str) -> Record<'a> {
        let headers = self.headers.iter().map(|(name, value)| (*name, value)).collect();
        Record::new(topic, self.key.as_bytes(), self.payload.as_bytes(), headers)
    }
}

fn build_records(events: u64) -> impl Iterator<Item = OwnedRecord> {
    let aggregates = aggregates(events);
    (0..events).map(move |number| {
        let key = format!("bench-{}", fastrand::Rng::with_seed(number).u64(..aggregates));
        let payload = payload(number, &key);
        OwnedRecord::new(number, key, seed::EVENT_TYPE, payload)
    })
}

/// Sends `records` in batches of [`SEND_BATCH`]. Fails unless Kafka acknowledges all of them.
pub(crate) async fn send(
    producer: &mut Producer,
    topic: &str,
    records: &[OwnedRecord],
) -> anyhow::Result<()> {
    for batch in records.chunks(SEND_BATCH) {
        let batch: Vec<Record<'_>> = batch.iter().map(|owned| owned.record(topic)).collect();
        let outcome = producer.send(batch, tokio::time::Instant::now() + TIMEOUT).await;
        if let Some(failure) = outcome.failure {
            bail!("records were not acknowledged: {failure}");
        }
        ensure!(outcome.acks.iter().all(Option::is_some), "records were not acknowledged");
    }
    Ok(())
}
