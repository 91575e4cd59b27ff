//! Measures the resource use of one publisher that serves many outboxes. The outboxes share one database, and each has
//! its own schema.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::ensure;
use events::header;
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use messaging::{Received, reader::follow};
use serde::Serialize;
use telemetry::output::note;
use tokio_postgres::Client;
use tokio_util::sync::CancellationToken;

use super::{
    args::Args,
    correctness::{Check, Checked, TopicChecker},
    drain::{POLL_INTERVAL, STALL_TIMEOUT, vacuum_and_checkpoint},
    environment::{Environment, Part, TIMEOUT},
    latency::Quantiles,
    meter::Meter,
    seed::payload,
    services::{URL_SETTING, start_publisher},
};
use crate::service_process::run_once;

/// The number of outboxes is `--events` divided by this number, which gives 500 by default.
const EVENTS_PER_OUTBOX: u64 = 400;
/// One outbox in this many is active.
const ACTIVE_ONE_IN: u64 = 50;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// How long to wait between starting a publisher and measuring it. The publisher closes an unused connection after ten
/// seconds. The wait must be longer, so that such connections are not counted.
const SETTLE: Duration = Duration::from_secs(15);

const CONNECTIONS: &str = "
    select count(*) from pg_stat_activity where datname = current_database() and application_name = 'brew-relay'";

#[derive(Serialize)]
pub(crate) struct TenantRun {
    pub(crate) outboxes: u64,
    /// The number of outboxes that receive 100 events per second each.
    pub(crate) active: u64,
    pub(crate) publisher_cores: f64,
    /// The average number of cores that Postgres used. This includes the CPU time of the writers' sessions.
    pub(crate) postgres_cores: Option<f64>,
    /// The highest number of the publisher's connections, sampled every second.
    pub(crate) connections: i64,
    pub(crate) resident_mb: f64,
    pub(crate) commit_to_readable: Option<Quantiles>,
}

/// The records that were read from Kafka, each with the time at which it was read.
type Arrivals = Arc<Mutex<Vec<(Received, Instant)>>>;

/// Measures three cases. By default, they are one idle outbox, 50 idle outboxes, and 500 outboxes of which ten are
/// active.
pub(super) async fn measure(env: &Environment, args: &Args) -> anyhow::Result<Checked<Vec<TenantRun>>> {
    let (client, topic) = (env.create_database(Part::Tenants).await?, env.create_topic(Part::Tenants).await?);
    let all = args.events.div_ceil(EVENTS_PER_OUTBOX);
    let (mut runs, mut check) = (Vec::new(), Check::default());
    for (outboxes, active) in [(1, 0), (all.div_ceil(10), 0), (all, all.div_ceil(ACTIVE_ONE_IN))] {
        note(format_args!("  {outboxes} outbox(es), {active} active"));
        let create: String = (1..=outboxes).map(|n| format!("create schema if not exists t{n};")).collect();
        client.batch_execute(&create).await?;
        let schema = if outboxes == 1 { "t1" } else { "t*" };
        let url = database::ConnectionString::with_schema(&env.url(Part::Tenants)?, schema)?;
        run_once("outbox-publisher", &["migrate"], (URL_SETTING, url.clone())).await?;
        vacuum_and_checkpoint(&client).await?;
        let (arrivals, stop) = (Arrivals::default(), CancellationToken::new());
        let shared = Arc::clone(&arrivals);
        let record = move |record| locked(&shared).push((record, Instant::now()));
        let reader = follow(&env.kafka()?, &topic, TIMEOUT, record, stop.clone()).await?;
        let publisher = start_publisher(env, Part::Tenants, &[(URL_SETTING, url)])?;
        tokio::time::sleep(SETTLE.min(2 * args.latency)).await;

        let writers = try_join_all((0..active).map(|_| env.connect(Part::Tenants))).await?;
        let (meter, began) = (Meter::start(env, Some(publisher.pid()?), &client).await?, Instant::now());
        let end = began + args.latency;
        let writes = (1..).zip(&writers).map(|(tenant, writer)| write(writer, tenant, &topic, end));
        let (commits, connections) = tokio::try_join!(try_join_all(writes), most_connections(&client, end))?;
        let span = meter.stop(0, began.elapsed().as_secs_f64(), &client).await?;

        let (events, deadline) = (commits.iter().map(Vec::len).sum(), Instant::now() + STALL_TIMEOUT);
        while locked(&arrivals).len() < events && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let resident_mb = publisher.stop_with_peak_mb().await?;
        stop.cancel();
        reader.await??;
        let delays = compare(&commits, &locked(&arrivals), &mut check)?;
        runs.push(TenantRun {
            outboxes,
            active,
            publisher_cores: span.client_cpu_s / span.seconds,
            postgres_cores: span.postgres_cpu_s.map(|cpu_s| cpu_s / span.seconds),
            connections,
            resident_mb,
            commit_to_readable: (active > 0).then(|| Quantiles::of(&delays)),
        });
    }
    Ok(Checked::new(check, runs))
}

fn locked(arrivals: &Arrivals) -> std::sync::MutexGuard<'_, Vec<(Received, Instant)>> {
    arrivals.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Appends events to the outbox of `tenant` until `end`. Returns their commit times, in the order of their ids.
async fn write(client: &Client, tenant: usize, topic: &str, end: Instant) -> anyhow::Result<Vec<Instant>> {
    let append = client.prepare(&format!("select t{tenant}.outbox_append($1, $2, $3::text::jsonb)")).await?;
    let (mut ticks, mut commits) = (tokio::time::interval(WRITE_INTERVAL), Vec::new());
    while ticks.tick().await.into_std() < end {
        let aggregate = format!("t{tenant}-{}", commits.len() % 100);
        let event = payload(commits.len() as u64, &aggregate);
        let id: i64 = client.query_one(&append, &[&aggregate, &topic, &event]).await?.try_get(0)?;
        commits.push(Instant::now());
        ensure!(id == commits.len() as i64, "the outbox of tenant {tenant} has another writer");
    }
    Ok(commits)
}

async fn most_connections(client: &Client, end: Instant) -> anyhow::Result<i64> {
    let mut most = 0;
    while Instant::now() < end {
        most = most.max(client.query_one(CONNECTIONS, &[]).await?.try_get(0)?);
        tokio::time::sleep(end.saturating_duration_since(Instant::now()).min(Duration::from_secs(1))).await;
    }
    Ok(most)
}

/// Checks each tenant's records and adds the results to `check`. Returns the latencies in microseconds.
fn compare(
    commits: &[Vec<Instant>],
    arrivals: &[(Received, Instant)],
    check: &mut Check,
) -> anyhow::Result<Histogram<u64>> {
    let mut delays = Histogram::new(3)?;
    for (tenant, commits) in (1..).zip(commits) {
        let (prefix, mut checker) = (format!("t{tenant}-"), TopicChecker::new(commits.len() as u64));
        for (record, at) in arrivals.iter().filter(|(record, _)| record.key.starts_with(prefix.as_bytes())) {
            checker.add(record);
            let id = record.header(header::OUTBOX_ID).and_then(|id| id.parse::<usize>().ok());
            if let Some(committed) = id.and_then(|id| commits.get(id.checked_sub(1)?)) {
                delays.record(u64::try_from(at.saturating_duration_since(*committed).as_micros())?)?;
            }
        }
        check.add(checker.finish());
    }
    Ok(delays)
}
