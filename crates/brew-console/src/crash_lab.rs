//! The crash lab is a demonstration. It crashes a real publisher process and shows that each event still takes effect
//! exactly once. The lab has its own database and topic.

use std::{collections::BTreeSet, os::unix::process::ExitStatusExt, time::Duration};

use axum::http::StatusCode;
use brew_outbox::{
    Consumer, Event, Failure, Message,
    consumer::each,
    sea_orm::{self, ConnectionTrait, DatabaseTransaction, raw_sql},
};
use messaging::KafkaOptions;
use nix::sys::signal::Signal;
use operations::connect;
use secrecy::ExposeSecret;
use serde::{Deserialize, Serialize};
use tokio_postgres::{Client, error::SqlState};

use crate::{
    options::Options,
    problem::{Problem, Result},
};

const DATABASE: &str = "brew_crash_lab";
/// The name of both the lab's outbox and its consumer.
const NAME: &str = "crash-lab";
const ORDERS: i32 = 20;
const ACKS_BEFORE_CRASH: &str = "5";
const TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the lab's tables. The consumer writes one row to `receipts` for each order. That table deliberately has no
/// unique key, so only the inbox prevents a second receipt when a Kafka record is duplicated.
const TABLES: &str = "
    create table run (topic text not null, steps_done int not null);
    create table orders (number int primary key);
    create table receipts (order_number int not null)";

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Step {
    Place,
    Crash,
    Publish,
    Consume,
}

#[derive(Serialize, Deserialize)]
struct OrderPlaced {
    number: i32,
}

/// The current contents of the lab's database and topic.
#[derive(Default)]
pub(crate) struct Progress {
    pub(crate) steps_done: i32,
    /// Each outbox id, and whether its row is marked as published.
    pub(crate) rows: Vec<(i64, bool)>,
    /// For each Kafka record in the lab's topic: its outbox id, and whether the record is a duplicate.
    pub(crate) records: Vec<(i64, bool)>,
    pub(crate) receipts: Vec<i32>,
}

struct Run {
    client: Client,
    topic: String,
    steps_done: i32,
}

pub(crate) struct CrashLab {
    server_url: String,
    url: String,
    kafka: KafkaOptions,
}

impl CrashLab {
    pub(crate) fn new(options: &Options) -> Result<Self> {
        let databases = options.databases();
        let database = databases.all().first().filter(|_| options.access.development);
        let server_url =
            database.ok_or_else(|| Problem::not_found("the crash lab needs --development"))?.url.clone();
        Ok(Self {
            url: operations::database_url(&server_url, DATABASE)?,
            server_url,
            kafka: options.kafka.clone(),
        })
    }

    pub(crate) async fn progress(&self) -> Result<Progress> {
        let Some(Run { client, topic, steps_done }) = self.current_run().await? else {
            return Ok(Progress::default());
        };
        let rows = client
            .query("select id, published_at is not null as marked from outbox order by id", &[])
            .await?;
        let receipts =
            client.query_one("select array(select order_number from receipts order by 1)", &[]).await?;
        let (records, mut seen) =
            (messaging::reader::read_all(&self.kafka, &topic, TIMEOUT).await?, BTreeSet::new());
        let record_ids = records.iter().filter_map(|record| record.outbox_id());
        Ok(Progress {
            steps_done,
            rows: rows
                .iter()
                .map(|row| Ok((row.try_get("id")?, row.try_get("marked")?)))
                .collect::<Result<_>>()?,
            records: record_ids.map(|id| (id, !seen.insert(id))).collect(),
            receipts: receipts.try_get(0)?,
        })
    }

    /// Runs one step of the crash lab. `Step::Place` resets the lab and places its orders, and is always allowed.
    /// `Crash`, `Publish` and `Consume` must follow it in that order.
    pub(crate) async fn run(&self, step: Step) -> Result<()> {
        let current = self.current_run().await?;
        let mut run = match current {
            _ if step == Step::Place => self.reset(current).await?,
            Some(run) if run.steps_done == step as i32 => run,
            _ => return Err(Problem::new(StatusCode::CONFLICT, "this is not the lab's next step")),
        };
        match step {
            Step::Place => place_orders(&mut run).await?,
            Step::Crash | Step::Publish => self.run_publisher(step == Step::Crash).await?,
            Step::Consume => self.consume(&run.topic).await?,
        }
        Ok(run.client.batch_execute("update run set steps_done = steps_done + 1").await?)
    }

    async fn current_run(&self) -> Result<Option<Run>> {
        let exists = "select from pg_database where datname = $1";
        if connect(&self.server_url).await?.query_opt(exists, &[&DATABASE]).await?.is_none() {
            return Ok(None);
        }
        let client = connect(&self.url).await?;
        let row = match client.query_opt("select topic, steps_done from run", &[]).await {
            // The tables are missing if `reset` was interrupted just after it created the database.
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => None,
            row => row?,
        };
        row.map(|row| {
            Ok(Run { client, topic: row.try_get("topic")?, steps_done: row.try_get("steps_done")? })
        })
        .transpose()
    }

    async fn reset(&self, previous: Option<Run>) -> Result<Run> {
        if let Some(Run { topic, .. }) = previous {
            let dead_letters = events::topic::dead_letter(&topic, NAME);
            messaging::admin::delete(&self.kafka, &[&topic, &dead_letters], TIMEOUT).await?;
        }
        let server = connect(&self.server_url).await?;
        server.batch_execute(&format!("drop database if exists {DATABASE} with (force)")).await?;
        server.batch_execute(&format!("create database {DATABASE}")).await?;
        brew_outbox::migrate(&self.url, NAME).await?;

        // Give each run a new topic name, because Kafka deletes the previous topic in the background. The topic has one
        // partition, so that its records are listed in the order in which they were sent.
        let topic = format!("brew.{NAME}.{}", uuid::Uuid::new_v4().simple());
        brew_outbox::create_topic(&KafkaOptions { partitions: 1, ..self.kafka.clone() }, &topic).await?;
        let client = connect(&self.url).await?;
        client.batch_execute(TABLES).await?;
        client.execute("insert into run values ($1, 0)", &[&topic]).await?;
        Ok(Run { client, topic, steps_done: 0 })
    }

    async fn run_publisher(&self, crashes: bool) -> Result<()> {
        let failed =
            |why: String| Problem::new(StatusCode::SERVICE_UNAVAILABLE, format!("outbox-publisher {why}"));
        let program =
            std::env::current_exe().map_err(Problem::unavailable)?.with_file_name("outbox-publisher");
        let is_own = |name: &str| name.starts_with("BREW") || name.starts_with("OTEL");
        let mut publisher = tokio::process::Command::new(program);
        publisher
            .arg("--exit-when-drained")
            .kill_on_drop(true)
            // Do not pass on the console's `BREW` variables, which could point this publisher at real outboxes.
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| !is_own(&name.to_string_lossy())))
            .envs(
                self.kafka
                    .client
                    .iter()
                    .map(|(key, value)| (format!("BREW__KAFKA__CLIENT__{key}"), value.expose_secret())),
            )
            .env("BREW__KAFKA__BROKERS", &self.kafka.brokers)
            .env("BREW__KAFKA__PARTITIONS", self.kafka.partitions.to_string())
            .env("BREW__SOURCES__LAB__URL", &self.url)
            .env("BREW__ADMIN__ADDRESS", "127.0.0.1:0")
            .env("BREW__RELAY__MAX_SHARDS", outbox::SHARDS.to_string())
            .env("RUST_LOG", "error");
        if crashes {
            publisher
                .env("BREW_FAULT_INJECTION", "after-ack-before-mark")
                .args(["--batch-size", ACKS_BEFORE_CRASH]);
        }
        let output =
            publisher.output().await.map_err(|error| failed(format!("cannot be started: {error}")))?;
        let as_planned = if crashes {
            output.status.signal() == Some(Signal::SIGABRT as i32)
        } else {
            output.status.success()
        };
        if !as_planned {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(failed(format!("ended with {}: {stderr}", output.status)));
        }
        Ok(())
    }

    async fn consume(&self, topic: &str) -> Result<()> {
        let pool =
            database::Options { url: self.url.as_str().into(), max_connections: 2, acquire_timeout_ms: 5000 };
        let db = database::connect(&pool).await.map_err(Problem::unavailable)?;
        let consumed = Consumer::new(NAME, &db, &self.kafka, &[topic]).drain(each(write_receipt)).await;
        database::close(db).await;
        Ok(consumed.map(drop)?)
    }
}

async fn place_orders(run: &mut Run) -> Result<()> {
    for number in 1..=ORDERS {
        let tx = run.client.transaction().await?;
        tx.execute("insert into orders values ($1)", &[&number]).await?;
        let aggregate = format!("order-{number}");
        brew_outbox::append(&tx, Event::json(&run.topic, &aggregate, &OrderPlaced { number })?).await?;
        tx.commit().await?;
    }
    Ok(())
}

async fn write_receipt(
    tx: &DatabaseTransaction,
    order: Message<'_, OrderPlaced>,
) -> std::result::Result<(), Failure> {
    tx.execute_raw(raw_sql!(Postgres, "insert into receipts values ({order.event.number})")).await?;
    Ok(())
}
