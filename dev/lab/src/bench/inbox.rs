//! Compares the speed of two inbox implementations: the SQL function `inbox_accept_batch` and the Rust library. Both
//! record event ids to detect duplicates. They share one table that already holds many ids. The SQL inbox then grows
//! tenfold, to show what a new id costs after a checkpoint.

use events::{Envelope, EventId, OutboxId};
use inbox::Arrival;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, Statement, TransactionTrait,
};
use serde::Serialize;
use tokio::time::Instant;
use tokio_postgres::Client;
use uuid::Uuid;

use super::{
    args::Args,
    environment::{Environment, Part},
    meter::{median, wal_position},
};

/// The default batch size of the library's consumer.
const BATCH: i64 = 100;
/// The batches that follow each checkpoint. Postgres writes a whole page to the WAL at its first change after one.
const BATCHES_PER_CHECKPOINT: i64 = 50;
const GROWTH_FACTOR: i64 = 10;

/// The number of ids that one connection accepts per second. The measured time includes the commit of each batch.
#[derive(Serialize)]
pub(crate) struct InboxRates {
    /// The number of ids that were stored for each implementation before the measurement.
    pub(crate) stored: i64,
    pub(crate) rust: f64,
    /// The SQL function's rate with random UUIDs, which are inserted all over the primary key's index.
    pub(crate) sql: f64,
    /// The SQL function's rate with time-ordered UUIDs. Consecutive UUIDs go into the same index page. The Rust inbox
    /// has the same advantage, because it stores sequential outbox ids.
    pub(crate) sql_ordered: f64,
    pub(crate) after_checkpoint: Vec<Growth>,
}

/// The cost of new ids in a SQL inbox that holds `stored` random ones.
#[derive(Serialize)]
pub(crate) struct Growth {
    pub(crate) stored: i64,
    pub(crate) random: IdCost,
    pub(crate) ordered: IdCost,
}

/// Each figure is the median of the rounds.
#[derive(Serialize)]
pub(crate) struct IdCost {
    pub(crate) per_second: f64,
    pub(crate) wal_bytes: f64,
}

impl IdCost {
    fn median_of(rounds: &[Self]) -> Self {
        let of = |figure: fn(&Self) -> f64| median(rounds.iter().map(figure).collect()).unwrap_or_default();
        Self { per_second: of(|round| round.per_second), wal_bytes: of(|round| round.wal_bytes) }
    }
}

pub(crate) async fn measure(env: &Environment, args: &Args) -> anyhow::Result<InboxRates> {
    let client = env.create_database(Part::Inbox).await?;
    outbox::install::install(&client, &inbox::migrations(), None).await?;
    let stored = 5 * i64::try_from(args.events)?;
    let fill = "insert into processed_outbox_ids (outbox_id, source, event_id, consumer)
                select n, 'bench', gen_random_uuid(), 'rust' from generate_series(1, $1::bigint) n";
    client.execute(fill, &[&stored]).await?;
    add_random_ids(&client, stored).await?;

    let db = sea_orm::Database::connect(database::urls::sqlx_url(&env.url(Part::Inbox)?)?).await?;
    let small = growth(&client, &db, stored, args.repeats).await?;
    let batches = stored / 5 / BATCH * i64::from(args.repeats);
    let mut seconds = [0.0; 3];
    // The variants alternate batch by batch, so that other load on the machine affects them equally.
    for batch in 0..batches {
        let variants = [(false, Uuid::new_v4 as fn() -> Uuid), (true, Uuid::new_v4), (true, Uuid::now_v7)];
        for ((is_sql, new_id), seconds) in variants.into_iter().zip(&mut seconds) {
            let envelopes: Vec<_> =
                (1..=BATCH).map(|at| envelope(stored + batch * BATCH + at, new_id())).collect();
            let started = Instant::now();
            accept(&db, is_sql, &envelopes).await?;
            *seconds += started.elapsed().as_secs_f64();
        }
    }

    let added = 2 * batches * BATCH;
    let grown = (GROWTH_FACTOR * stored).max(stored + added);
    add_random_ids(&client, grown - stored - added).await?;
    let large = growth(&client, &db, grown, args.repeats).await?;
    db.close().await?;

    let [rust, sql, sql_ordered] = seconds.map(|seconds| (batches * BATCH) as f64 / seconds);
    Ok(InboxRates { stored, rust, sql, sql_ordered, after_checkpoint: vec![small, large] })
}

async fn add_random_ids(client: &Client, count: i64) -> anyhow::Result<()> {
    // In random order, ten million inserts would take several minutes.
    let fill = "insert into processed_outbox_ids (outbox_id, source, event_id, consumer)
                select 0, '', gen_random_uuid(), 'sql' from generate_series(1, $1::bigint) order by 3";
    client.execute(fill, &[&count]).await?;
    Ok(client.batch_execute("vacuum analyze processed_outbox_ids").await?)
}

async fn growth(
    client: &Client,
    db: &DatabaseConnection,
    stored: i64,
    rounds: u32,
) -> anyhow::Result<Growth> {
    let mut random = Vec::new();
    let mut ordered = Vec::new();
    for _ in 0..rounds {
        random.push(cost_after_checkpoint(client, db, Uuid::new_v4).await?);
        ordered.push(cost_after_checkpoint(client, db, Uuid::now_v7).await?);
    }
    Ok(Growth { stored, random: IdCost::median_of(&random), ordered: IdCost::median_of(&ordered) })
}

async fn cost_after_checkpoint(
    client: &Client,
    db: &DatabaseConnection,
    new_id: fn() -> Uuid,
) -> anyhow::Result<IdCost> {
    client.batch_execute("checkpoint").await?;
    let wal_before = wal_position(client).await?;
    let started = Instant::now();

    for _ in 0..BATCHES_PER_CHECKPOINT {
        let envelopes: Vec<_> = (0..BATCH).map(|_| envelope(0, new_id())).collect();
        accept(db, true, &envelopes).await?;
    }

    let ids = (BATCHES_PER_CHECKPOINT * BATCH) as f64;
    let per_second = ids / started.elapsed().as_secs_f64();
    Ok(IdCost { per_second, wal_bytes: (wal_position(client).await? - wal_before) as f64 / ids })
}

fn envelope(outbox_id: i64, event_id: Uuid) -> Envelope {
    Envelope {
        outbox_id: OutboxId(outbox_id),
        source: "bench".to_owned(),
        event_id: EventId(event_id),
        event_type: String::new(),
        aggregate_id: String::new(),
        trace: [].into(),
    }
}

/// Accepts one batch of new ids in its own transaction.
async fn accept(db: &DatabaseConnection, is_sql: bool, envelopes: &[Envelope]) -> anyhow::Result<()> {
    let tx = db.begin().await?;
    let new =
        if is_sql { accept_in_sql(&tx, envelopes).await? } else { accept_in_rust(&tx, envelopes).await? };
    tx.commit().await?;
    anyhow::ensure!(new == envelopes.len(), "the inbox accepted {new} of {BATCH} new ids");
    Ok(())
}

async fn accept_in_rust(tx: &DatabaseTransaction, envelopes: &[Envelope]) -> anyhow::Result<usize> {
    let arrivals: Vec<_> = envelopes
        .iter()
        .map(|envelope| Arrival { envelope, first_place: None, redriven_from: None, partition_count: 0 })
        .collect();
    let accepted = inbox::accept(tx, "rust", inbox::Identity::OutboxRow, &arrivals).await?;
    Ok(accepted.iter().filter(|one| one.is_new() == Some(true)).count())
}

async fn accept_in_sql(tx: &DatabaseTransaction, envelopes: &[Envelope]) -> anyhow::Result<usize> {
    let ids: Vec<String> = envelopes.iter().map(|envelope| envelope.event_id.to_string()).collect();
    let sql = "select * from inbox_accept_batch('sql', $1)";
    Ok(tx.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, [ids.into()])).await?.len())
}
