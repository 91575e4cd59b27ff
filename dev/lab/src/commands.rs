//! The subcommands that this crate adds to `brewctl`.

use std::process::ExitCode;

use futures::future::LocalBoxFuture;

use crate::{bench, demo, dual_write, load, shop, steps, trace};

#[derive(clap::Subcommand)]
pub enum Command {
    /// Show an order's trace from Jaeger.
    Trace(trace::Args),
    /// Start a temporary shop with Jaeger, place one order, then show and check its trace.
    TraceDemo(trace::DemoArgs),
    /// Run one step of the lab tutorial (docs/shop/lab.md). Run `brewctl local up` first.
    #[command(subcommand)]
    Lab(steps::Command),
    /// Place orders, crash a publisher, and check that each event takes effect exactly once.
    ///
    /// The demo starts a temporary Postgres and Kafka. With --order-service, it places orders on a running stack
    /// instead and crashes nothing.
    Demo(demo::Args),
    /// Show how a crash breaks a dual write to Postgres and Kafka, and how the outbox survives it.
    DualWrite(dual_write::Args),
    /// Run the four services and two publishers until Ctrl-C, and print the gRPC addresses.
    Shop(shop::Args),
    /// Place orders at a fixed rate and report the latency.
    Load(load::Args),
    /// Measure throughput, latency and resource use (docs/outbox/performance.md).
    Bench(bench::Args),
    /// Place many concurrent orders, optionally with crashes and payment faults, then run `verify`.
    Storm(shop::StormArgs),
}

/// The future is boxed, so that the load generators are optimised although `cli` is not.
pub fn run(command: Command) -> LocalBoxFuture<'static, anyhow::Result<ExitCode>> {
    Box::pin(async move {
        match command {
            Command::Trace(args) => trace::run(args).await,
            Command::TraceDemo(args) => trace::demo(args).await,
            Command::Lab(command) => steps::run(command).await,
            Command::Demo(args) => demo::run(args).await,
            Command::DualWrite(args) => dual_write::run(args).await,
            Command::Shop(args) => shop::run(args).await,
            Command::Load(args) => load::run(args).await,
            Command::Bench(args) => bench::run(args).await,
            Command::Storm(args) => shop::storm(args).await,
        }
    })
}
