//! Measures how much a bridge slows an application's writers down, compared with Debezium on the same table. A bridge
//! is a trigger that copies each new row of the application's own outbox table to Brew's outbox. Also measures how long
//! the installation of a bridge blocks writers when the table has a large backlog.

use std::{path::Path, time::Duration};

use anyhow::ensure;
use messaging::reader::Ends;
use serde::Serialize;
use telemetry::output::note;
use tokio::time::Instant;
use tokio_postgres::Client;

use super::{
    args::Args,
    debezium,
    environment::{Environment, Part, TIMEOUT},
    services::{URL_SETTING, start_publisher},
};
use crate::{load::pgbench, service_process::run_once};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

const TABLES: &str = "
    create table orders as select n as id, 0 as version from generate_series(1, 10000) n;
    alter table orders add primary key (id);
    create table events (id uuid primary key, aggregatetype varchar(255) not null, aggregateid varchar(255) not null,
                         type varchar(255) not null, payload jsonb);
    create publication dbz_publication for table events";

/// The writers' transaction, as a pgbench script. Its event has about 300 bytes.
const TRANSACTION: &str = "\\set id random(1, 10000)
    begin;
    update orders set version = version + 1 where id = :id;
    insert into events values (gen_random_uuid(), 'TOPIC', :id, 'changed',
                               jsonb_build_object('note', repeat('x', 288)));
    commit;";

/// The writers' transactions per second in one round.
#[derive(Serialize)]
pub(crate) struct WriterRates {
    pub(crate) unbridged: f64,
    pub(crate) bridged: f64,
    pub(crate) bridged_and_published: f64,
    pub(crate) debezium: f64,
    pub(crate) connector_mode: f64,
}

#[derive(Serialize)]
pub(crate) struct BridgeCost {
    pub(crate) rounds: Vec<WriterRates>,
    pub(crate) backlog_rows: u64,
    pub(crate) backlog_seconds: f64,
    pub(crate) longest_write_ms: f64,
}

struct Bench<'e> {
    env: &'e Environment,
    client: Client,
    ends: Ends,
    /// The folder for the pgbench script and Kafka Connect's files.
    folder: &'e Path,
    /// The database URL for Brew's commands. Its `schema` parameter selects the schema that holds Brew's outbox.
    outbox_url: String,
}

pub(crate) async fn measure(env: &Environment, args: &Args, jars: &Path) -> anyhow::Result<BridgeCost> {
    let (client, topic) = (env.create_database(Part::Bridge).await?, env.create_topic(Part::Bridge).await?);
    client.batch_execute(TABLES).await?;
    let outbox_url = database::ConnectionString::with_schema(&env.url(Part::Bridge)?, "bridge")?;
    let (folder, ends) = (tempfile::tempdir()?, Ends::of(&env.kafka()?, &topic, TIMEOUT).await?);
    let bench = Bench { env, client, ends, folder: folder.path(), outbox_url };
    debezium::configure(env, Part::Bridge, bench.folder, "table.include.list=public.events").await?;
    tokio::fs::write(bench.file("script"), TRANSACTION.replace("TOPIC", &topic)).await?;

    let mut rounds = Vec::new();
    for round in 1..=args.repeats {
        note(format_args!("  round {round} of {}", args.repeats));
        let unbridged = bench.write(args.latency).await?;
        let (bridged, bridged_and_published) = bench.with_bridge(args.latency).await?;
        let debezium = bench.with_debezium(jars, args.latency).await?;
        let connector_mode = bench.with_connector_mode(args.latency).await?;
        rounds.push(WriterRates { unbridged, bridged, bridged_and_published, debezium, connector_mode });
    }
    let backlog_rows = 5 * args.events;
    let (backlog_seconds, longest_write_ms) = bench.bridge_backlog(backlog_rows).await?;
    Ok(BridgeCost { rounds, backlog_rows, backlog_seconds, longest_write_ms })
}

impl Bench<'_> {
    fn file(&self, name: &str) -> String {
        self.folder.join(name).display().to_string()
    }

    /// Empties the `events` table, runs the writers for `duration`, and returns their transactions per second.
    async fn write(&self, duration: Duration) -> anyhow::Result<f64> {
        for statement in ["truncate events", "vacuum orders", "checkpoint"] {
            self.client.batch_execute(statement).await?;
        }
        let arguments =
            format!("-n -c 4 -M prepared -T {} -f {}", duration.as_secs().max(1), self.file("script"));
        pgbench::rate(&self.env.url(Part::Bridge)?, &arguments).await
    }

    /// Runs the writers as [`Self::write`] does, and then waits until Kafka has all their events.
    async fn write_and_deliver(&self, duration: Duration) -> anyhow::Result<f64> {
        let before = self.ends.sum().await?;
        let rate = self.write(duration).await?;
        self.until_delivered(before).await?;
        Ok(rate)
    }

    /// Waits until the topic has gained one record for each row of the `events` table. `before` is the number of
    /// records that the topic started with.
    async fn until_delivered(&self, before: i64) -> anyhow::Result<()> {
        let rows: i64 = self.client.query_one("select count(*) from events", &[]).await?.try_get(0)?;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while self.ends.sum().await? < before + rows {
            ensure!(Instant::now() < deadline, "not all of {rows} events reached Kafka");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    async fn bridge(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let arguments = [&["bridge"], arguments].concat();
        run_once("outbox-publisher", &arguments, (URL_SETTING, self.outbox_url.clone())).await
    }

    /// Returns two transaction rates of the writers: with only the bridge's trigger, and with a publisher running as
    /// well.
    async fn with_bridge(&self, duration: Duration) -> anyhow::Result<(f64, f64)> {
        self.bridge(&["--debezium", &self.file("connector")]).await?;
        let (before, alone) = (self.ends.sum().await?, self.write(duration).await?);
        let publisher = start_publisher(self.env, Part::Bridge, &[(URL_SETTING, self.outbox_url.clone())])?;
        self.until_delivered(before).await?;
        let published = self.write_and_deliver(duration).await?;
        publisher.stop().await?;
        self.bridge(&["--table", "events", "--remove"]).await?;
        self.client.batch_execute("drop schema bridge cascade").await?;
        Ok((alone, published))
    }

    async fn with_debezium(&self, jars: &Path, duration: Duration) -> anyhow::Result<f64> {
        let connect = debezium::start(&self.client, jars, self.folder).await?;
        // Warm up for twice as long as the measurement, so that the JVM has compiled the connector's code.
        self.write_and_deliver(2 * duration).await?;
        let rate = self.write_and_deliver(duration).await?;
        connect.kill().await?;
        debezium::drop_slot(&self.client).await?;
        Ok(rate)
    }

    async fn with_connector_mode(&self, duration: Duration) -> anyhow::Result<f64> {
        let publisher = debezium::start_brew(self.env, Part::Bridge, &self.client, self.folder).await?;
        self.write_and_deliver(Duration::from_secs(1)).await?;
        let rate = self.write_and_deliver(duration).await?;
        publisher.stop().await?;
        debezium::drop_slot(&self.client).await?;
        self.client.batch_execute("drop schema spill cascade").await?;
        Ok(rate)
    }

    /// Installs a bridge on a table while a writer inserts a row every 10 ms. The table starts with `rows` pending
    /// rows, and has no index for finding them. Returns the `bridge` command's duration in seconds, and the duration of
    /// the slowest insert in milliseconds.
    async fn bridge_backlog(&self, rows: u64) -> anyhow::Result<(f64, f64)> {
        note("  bridging a backlog");
        let fill = format!(
            "create table polled (id bigserial primary key, key text, payload jsonb, sent_at timestamptz);
             insert into polled (key, payload)
             select n % 10000, jsonb_build_object('note', repeat('x', 288)) from generate_series(1, {rows}) n;
             analyze polled"
        );
        self.client.batch_execute(&fill).await?;
        let mapping = "--table|polled|--key|key|--topic|'unused'|--payload|payload|--order-by|id\
                       |--pending|sent_at is null|--done|sent_at = now()";
        let mapping: Vec<&str> = mapping.split('|').collect();
        let (started, mut longest) = (Instant::now(), Duration::ZERO);
        let write = async {
            loop {
                let started = Instant::now();
                self.client.batch_execute("insert into polled (key, payload) values ('k', '{}')").await?;
                longest = longest.max(started.elapsed());
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let bridge = async {
            self.bridge(&mapping).await?;
            let seconds = started.elapsed().as_secs_f64();
            // The `bridge` command locked the table, so an insert may still be in progress. Give that insert time to
            // finish.
            tokio::time::sleep(Duration::from_secs(1)).await;
            anyhow::Ok(seconds)
        };
        let seconds = tokio::select! { failed = write => failed, seconds = bridge => seconds }?;
        let complete = "select (select count(*) from polled) = (select count(*) from bridge.outbox)";
        ensure!(
            self.client.query_one(complete, &[]).await?.try_get::<_, bool>(0)?,
            "the outbox lacks rows of the backlog"
        );
        Ok((seconds, longest.as_secs_f64() * 1000.0))
    }
}
