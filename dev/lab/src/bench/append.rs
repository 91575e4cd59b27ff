//! Measures how much Brew's outbox table and `outbox_append` slow a writer down, compared with a plain six-column
//! outbox.

use serde::Serialize;

use super::{
    args::Args,
    environment::{Environment, Part},
    meter::median,
    peers::PLAIN_OUTBOX,
    services::create_outbox,
};
use crate::load::pgbench;

const TABLES: &str = "
    create table orders as select n as id, 0 as version from generate_series(1, 10000) n;
    alter table orders add primary key (id);
    create schema plain;
    set local search_path = plain;";

/// The ways to write an event of about 300 bytes. The first is the baseline.
const WRITES: [&str; 3] = [
    "insert into plain.outbox (aggregate_id, topic, payload) values",
    "insert into outbox (aggregate_id, topic, payload) values",
    "select outbox_append",
];

/// The benchmark runs many short rounds, because over a long round the machine's speed would drift by more than the
/// differences being measured.
const ROUNDS_PER_REPEAT: u32 = 5;

/// The transaction rate with the plain outbox, and two other rates as fractions of it. One is for a direct insert into
/// Brew's outbox, and the other is for `outbox_append`. Each value is the median over all rounds.
#[derive(Serialize)]
pub(crate) struct AppendCost {
    pub(crate) plain_per_second: f64,
    pub(crate) insert_share: f64,
    pub(crate) append_share: f64,
}

/// Runs four pgbench clients, whose transactions each update one row and write one event. They use the database of the
/// benchmark scenario `part`.
pub(super) async fn measure(env: &Environment, args: &Args, part: Part) -> anyhow::Result<AppendCost> {
    let (client, folder) = (create_outbox(env, part).await?, tempfile::tempdir()?);
    client.batch_execute(&format!("{TABLES} {PLAIN_OUTBOX}")).await?;
    let database: String = client.query_one("select current_database()::text", &[]).await?.try_get(0)?;
    client.batch_execute(&format!("alter database {database} set synchronous_commit = off")).await?;
    let script = folder.path().join("script");
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS_PER_REPEAT * args.repeats {
        let mut rates = [0.0; WRITES.len()];
        for (rate, write) in rates.iter_mut().zip(WRITES) {
            let transaction = format!(
                "\\set id random(1, 10000)
                 begin;
                 update orders set version = version + 1 where id = :id;
                 {write} (:id, 'orders', jsonb_build_object('note', repeat('x', 288)));
                 commit;"
            );
            tokio::fs::write(&script, transaction).await?;
            let arguments = format!("-n -c 4 -M prepared -t {} -f {}", args.events / 100, script.display());
            *rate = pgbench::rate(&env.url(part)?, &arguments).await?;
        }
        rounds.push(rates);
    }
    let of = |figure: fn(&[f64; 3]) -> f64| median(rounds.iter().map(figure).collect()).unwrap_or_default();
    Ok(AppendCost {
        plain_per_second: of(|[plain, ..]| *plain),
        insert_share: of(|[plain, insert, _]| insert / plain),
        append_share: of(|[plain, _, append]| append / plain),
    })
}
