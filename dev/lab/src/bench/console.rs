//! Measures the console on a large outbox: its CPU use while a publisher drains the outbox, and the response time of
//! each page afterwards.

use std::{
    collections::BTreeMap,
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use messaging::reader::Ends;
use serde::Serialize;
use telemetry::output::note;
use tokio::{process::Command, time::sleep};
use tokio_postgres::Client;

use super::{
    args::Args,
    correctness::Checked,
    drain::{POLL_INTERVAL, STALL_TIMEOUT, Until, check_topic, vacuum_and_checkpoint, watch_drain},
    environment::{Environment, Part, TIMEOUT},
    seed::fill,
    services::{create_outbox, start_publisher},
};
use crate::{
    resources::cpu_s,
    service_process::{ServiceProcess, free_address},
};

/// The outbox has this many times `--events` rows, which gives two million by default.
const ROWS_PER_EVENT: u64 = 10;
const ROWS_PER_TRANSACTION: usize = 1000;
/// The live pages that are open during the drain: Pipeline, the live tail and Failures.
const STREAMS: [&str; 3] = ["/events", "/browse/events", "/failures/events"];

const CONSOLE_SESSIONS: &str = "
    select pid from pg_stat_activity
     where datname = current_database() and application_name = 'brew' and pid <> pg_backend_pid()";

#[derive(Serialize)]
pub(crate) struct ConsoleCost {
    pub(crate) rows: u64,
    pub(crate) drain_seconds: f64,
    pub(crate) console_cores: f64,
    /// The cores that the console's Postgres sessions used. It is known only if the benchmark started Postgres as a
    /// local process.
    pub(crate) session_cores: Option<f64>,
    pub(crate) resident_mb: f64,
    /// Each page's path, and the slowest of its `--repeats` response times in milliseconds.
    pub(crate) page_ms: Vec<(String, f64)>,
}

pub(super) async fn measure(env: &Environment, args: &Args) -> anyhow::Result<Checked<ConsoleCost>> {
    let (client, topic) = (create_outbox(env, Part::Console).await?, env.create_topic(Part::Console).await?);
    let rows = args.events * ROWS_PER_EVENT;
    note(format_args!("  writing {rows} events ..."));
    fill(env, Part::Console, &topic, rows, ROWS_PER_TRANSACTION).await?;
    vacuum_and_checkpoint(&client).await?;
    let console = Console::start(env).await?;
    let ends = Ends::of(&env.kafka()?, &topic, TIMEOUT).await?;
    let (until, pid) = (Until::Records(rows), console.process.pid()?);
    let start = until.read_start(&ends).await?;

    let mut sessions = SessionCpu { is_local: env.state.postgres_pid().is_some(), seconds: BTreeMap::new() };
    let (console_before, sessions_before, began) =
        (cpu_s(pid)?, sessions.total(&client).await?, Instant::now());
    let mut publisher = start_publisher(env, Part::Console, &[])?;
    tokio::select! {
        drained = watch_drain(&ends, until, start, &mut publisher) => drained?,
        ended = try_join_all(STREAMS.map(|path| console.get(path))) => {
            ended?;
            anyhow::bail!("the live pages ended before the drain");
        }
        error = sessions.follow(&client) => return Err(error),
    };
    let drain_seconds = began.elapsed().as_secs_f64();
    let console_cores = (cpu_s(pid)? - console_before) / drain_seconds;
    let session_cores = (sessions.total(&client).await? - sessions_before) / drain_seconds;

    let mut page_ms = Vec::new();
    for path in pages(&client, rows).await? {
        let mut slowest = Duration::ZERO;
        for _ in 0..args.repeats {
            let began = Instant::now();
            let page = console.get(&path).await?;
            slowest = slowest.max(began.elapsed());
            ensure!(!page.contains("<p class=\"problem\">"), "{path} reports a problem");
        }
        page_ms.push((path, slowest.as_secs_f64() * 1000.0));
    }
    let resident_mb = console.process.stop_with_peak_mb().await?;
    publisher.stop().await?;
    let session_cores = sessions.is_local.then_some(session_cores);
    let cost = ConsoleCost { rows, drain_seconds, console_cores, session_cores, resident_mb, page_ms };
    Ok(Checked::new(check_topic(env, &topic, rows, &client).await?, cost))
}

/// The paths to time. The filters that match nothing are the slowest, because they read as many rows as a page may.
async fn pages(client: &Client, rows: u64) -> anyhow::Result<Vec<String>> {
    let newest =
        "select current_database()::text as outbox, aggregate_id from outbox order by id desc limit 1";
    let newest = client.query_one(newest, &[]).await?;
    let (outbox, aggregate): (&str, &str) = (newest.try_get("outbox")?, newest.try_get("aggregate_id")?);
    let fixed = "/ /browse /browse?type=none /browse?state=discarded /browse?state=parked /browse?since=1h&until=10s \
                 /failures /health /audit";
    let mut paths: Vec<String> = fixed.split(' ').map(str::to_owned).collect();
    paths.extend([format!("/find?q={aggregate}"), format!("/find?outbox={outbox}&row={}", rows / 2)]);
    // `/health` starts `doctor`, which would slow down the pages after it.
    paths.sort_by_key(|path| path == "/health");
    Ok(paths)
}

struct Console {
    process: ServiceProcess,
    address: String,
    http: reqwest::Client,
}

impl Console {
    async fn start(env: &Environment) -> anyhow::Result<Self> {
        let address = free_address()?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["console", "--development", "--listen", &address]);
        command.env("BREW_OUTBOX_URL", env.url(Part::Console)?).env("KAFKA_BROKERS", env.kafka()?.brokers);
        let process = ServiceProcess::spawn("the console", command.stderr(Stdio::null()).kill_on_drop(true))?;
        let console = Self { process, address, http: reqwest::Client::builder().no_proxy().build()? };
        let deadline = Instant::now() + STALL_TIMEOUT;
        while let Err(error) = console.get("/").await {
            ensure!(Instant::now() < deadline, error);
            sleep(POLL_INTERVAL).await;
        }
        Ok(console)
    }

    async fn get(&self, path: &str) -> anyhow::Result<String> {
        let response = self.http.get(format!("http://{}{path}", self.address)).send().await;
        let page = response.and_then(reqwest::Response::error_for_status).with_context(|| path.to_owned())?;
        Ok(page.text().await?)
    }
}

/// The CPU time of the console's Postgres sessions, including the sessions that have ended.
struct SessionCpu {
    is_local: bool,
    seconds: BTreeMap<i32, f64>,
}

impl SessionCpu {
    async fn total(&mut self, client: &Client) -> anyhow::Result<f64> {
        for row in client.query(CONSOLE_SESSIONS, &[]).await?.iter().filter(|_| self.is_local) {
            let pid = row.try_get("pid")?;
            // The session may have ended since the query.
            self.seconds.extend(cpu_s(pid).ok().map(|seconds| (pid, seconds)));
        }
        Ok(self.seconds.values().sum())
    }

    async fn follow(&mut self, client: &Client) -> anyhow::Error {
        loop {
            if let Err(error) = self.total(client).await {
                return error;
            }
            sleep(Duration::from_millis(250)).await;
        }
    }
}
