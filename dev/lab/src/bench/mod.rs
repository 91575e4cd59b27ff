//! `brewctl bench`: measures the outbox, the relay and a consumer, together with baselines for Postgres and Kafka
//! alone. docs/outbox/performance.md describes the method and its limits.

mod append;
mod args;
mod backlog;
mod baselines;
mod bridge;
mod collector;
mod console;
mod consumer;
mod correctness;
mod debezium;
mod drain;
mod environment;
mod inbox;
mod latency;
mod meter;
mod order_rule;
mod peers;
mod place_order;
mod plot;
mod replicas;
mod report;
mod seed;
mod services;
mod shop;
mod tenants;
mod traced;

use std::{path::Path, process::ExitCode};

use anyhow::Context;
use local_dev::{interrupt::Interrupt, local::runs};
use telemetry::output::{line, note};

use args::Measure;
use baselines::{FetchAndMark, Produce};
use drain::{Drain, WARMUP};
use environment::{Environment, Part};
use report::{Rates, Results};

pub(crate) use args::Args;

/// Runs the selected benchmarks, prints their results and writes `bench.json` and `bench.svg`. If a benchmark fails its
/// correctness check, its results are omitted and the exit code is 1.
pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let interrupt = Interrupt::listen()?;
    let mut env = Environment::start().await?;
    let measured = interrupt.run_until_signal(measure(&mut env, &args)).await;
    note("cleaning up ...");
    env.clean_up().await?;
    let figures = measured?;

    std::fs::create_dir_all(&args.out).with_context(|| format!("failed to create {}", args.out.display()))?;
    let json = report::json(&figures)?;
    std::fs::write(args.out.join("bench.json"), &json).context("failed to write bench.json")?;
    plot::draw(&figures, &args.out.join("bench.svg"))?;
    if args.json {
        line(json);
    } else {
        report::show(&figures);
    }
    note(format_args!("bench.json and bench.svg are in {}", args.out.display()));
    Ok(if figures.all_passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn measure(env: &mut Environment, args: &Args) -> anyhow::Result<Results> {
    if cfg!(debug_assertions) {
        note("this is a debug build, so its results are not meaningful; `make bench` uses a release build");
    }
    let (jars, poller) = (args.debezium_jars.as_deref(), args.go_poller.as_deref());
    let pgbench = runs("pgbench", &["--version"]).await.then_some(Path::new("pgbench"));
    let bridge_jars = args.tool_for(Measure::Bridge, jars, "--debezium-jars")?;
    let peer_jars = args.tool_for(Measure::Peers, jars, "--debezium-jars")?;
    let connector_jars = args.tool_for(Measure::Connector, jars, "--debezium-jars")?;
    let peer_poller = args.tool_for(Measure::Peers, poller, "--go-poller")?;
    let replica_wal_poller = args.tool_for(Measure::ReplicaWal, poller, "--go-poller")?;
    let append_pgbench = args.tool_for(Measure::Append, pgbench, "pgbench")?;
    let mut figures = Results { setting: env.describe().await?, ..Results::default() };
    note("warming up the broker ...");
    let produce = Produce::open(env, WARMUP.min(args.events)).await?;
    if args.wants(Measure::Rates) {
        note("throughput ...");
        figures.rates = Some(rates(env, args, produce).await?);
    } else {
        produce.close().await;
    }
    if args.wants(Measure::Tracing) {
        env.begin("tracing").await?;
        figures.traced = traced::measure(env, args).await?;
    }
    if args.wants(Measure::Latency) {
        // Run the latency benchmark once and discard the result. Without this warm-up, the first measured run is 50 %
        // slower, because the broker's JVM has not yet compiled the code that handles small requests.
        env.begin("latency warm-up").await?;
        drain::latency_of(env, args, Part::Unmeasured).await?;
        env.begin("latency with NOTIFY").await?;
        figures.latency.push(drain::latency_of(env, args, Part::Notified).await?);
        env.begin("latency without NOTIFY").await?;
        figures.latency.push(drain::latency_of(env, args, Part::Unnotified).await?);
    }
    if args.wants(Measure::Consumer) {
        env.begin("consumer").await?;
        figures.consumer = Some(consumer::measure(env, args).await?);
    }
    if args.wants(Measure::PlaceOrder) {
        env.begin("PlaceOrder").await?;
        figures.place_order = Some(place_order::measure(env, args).await?);
    }
    if args.wants(Measure::Replicas) {
        env.begin("replicas").await?;
        figures.replicas = Some(replicas::measure(env, args).await?);
    }
    if args.wants(Measure::Shop) {
        env.begin("the whole shop").await?;
        figures.shop = shop::measure(env, args).await?;
    }
    if args.wants(Measure::Inbox) {
        env.begin("inbox").await?;
        figures.inbox = Some(inbox::measure(env, args).await?);
    }
    if let Some(jars) = bridge_jars {
        env.begin("bridge").await?;
        figures.bridge = Some(bridge::measure(env, args, jars).await?);
    }
    if let Some(poller) = peer_poller {
        env.begin("Brew and the Go poller").await?;
        figures.peers = peers::pollers(env, args, poller, [Part::BesidePeers, Part::GoPoller]).await?;
    }
    if let Some(jars) = peer_jars.or(connector_jars) {
        env.begin("Debezium and connector mode").await?;
        figures.peers.extend(peers::connectors(env, args, jars).await?);
    }
    if append_pgbench.is_some() {
        env.begin("append").await?;
        figures.append = Some(append::measure(env, args, Part::Append).await?);
    }
    if args.wants(Measure::Tenants) {
        env.begin("tenants").await?;
        figures.tenants = Some(tenants::measure(env, args).await?);
    }
    if args.wants(Measure::Console) {
        env.begin("console").await?;
        figures.console = Some(console::measure(env, args).await?);
    }
    if let Some(events) = args.backlog {
        env.begin("backlog").await?;
        figures.backlog = Some(backlog::measure(env, args, events).await?);
    }
    // Run the `wal_level=replica` benchmarks last, because that level disables logical decoding, which other benchmarks
    // need.
    if let Some(poller) = replica_wal_poller
        && env.use_replica_wal_level().await?
    {
        note("wal_level=replica ...");
        let parts = [Part::ReplicaWalBrew, Part::ReplicaWalPoller];
        figures.replica_wal_peers = peers::pollers(env, args, poller, parts).await?;
        if pgbench.is_some() {
            figures.replica_wal_append = Some(append::measure(env, args, Part::ReplicaWalAppend).await?);
        }
    }
    Ok(figures)
}

/// Measures the throughput of polling, CDC, exactly-once delivery and both baselines. Their rounds alternate, so that
/// other load on the machine affects them equally.
async fn rates(env: &Environment, args: &Args, mut produce: Produce<'_>) -> anyhow::Result<Rates> {
    let mut fetch_and_mark = FetchAndMark::open(env).await?;
    let mut drains = Vec::new();
    for part in [Part::Drain, Part::Cdc, Part::ExactlyOnce] {
        drains.push(Drain::open(env, part, &[], WARMUP.min(args.events)).await?);
    }
    'rounds: for round in 1..=args.repeats {
        note(format_args!("  round {round} of {}", args.repeats));
        for drain in &mut drains {
            if !drain.round(args).await? {
                break 'rounds;
            }
        }
        fetch_and_mark.round(args).await?;
        produce.round(args).await?;
    }
    let mut checked = Vec::new();
    for drain in drains {
        checked.push(drain.close().await?);
    }
    let [drain, cdc, exactly_once] =
        checked.try_into().map_err(|_| anyhow::anyhow!("expected results for three publish modes"))?;
    Ok(Rates {
        drain,
        cdc,
        exactly_once,
        fetch_and_mark: fetch_and_mark.rounds,
        produce: produce.close().await,
    })
}
