//! What `brew` can be asked.

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use lab::{bench, demo, dual_write, interrupt::Interrupt, load, local, shop, steps, trace};

use crate::{audit, console, dlq, end_offsets, order, outbox, reconcile, stock, topics, verify};

/// Run, operate and test Brew, a coffee shop built on the transactional outbox.
#[derive(Parser)]
#[command(name = "brew", version)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Serve the web console and the HTTP API, for the shop or for your own outbox (docs/operations/console.md).
    Console(console::Args),
    /// Place, show, watch, list and cancel orders.
    Order(order::OrderArgs),
    /// Show an order's trace from Jaeger.
    Trace(trace::Args),
    /// Start a temporary shop with Jaeger, place one order, then show and check its trace.
    TraceDemo(trace::DemoArgs),
    /// Show or add stock.
    Stock(stock::StockArgs),
    /// Inspect and manage the services' outboxes.
    #[command(subcommand)]
    Outbox(outbox::Command),
    /// Inspect, redrive or discard dead letters (records that a consumer could not apply).
    #[command(subcommand)]
    Dlq(dlq::Command),
    /// Show the audit trail of operator actions, newest first.
    Audit(audit::Args),
    /// Create any missing Kafka topics. Run this before the services start.
    Topics(topics::Args),
    /// Sleep until SIGTERM. Keeps a pod alive for `kubectl exec`.
    Wait,
    /// Show the end offset of each partition of the event and dead letter topics.
    EndOffsets(end_offsets::Args),
    /// Manage a local Postgres and Kafka, with or without Docker.
    #[command(subcommand)]
    Local(local::Command),
    /// Run one step of the lab (docs/shop/lab.md). Run `brewctl local up` first.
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
    /// Check that the databases, the topics and the payment ledger are consistent.
    ///
    /// Exit codes: 0 if all invariants hold, 1 if any is broken, 2 if some could not be checked.
    Verify(verify::Args),
    /// After a database restore, list what was recovered and what was lost, and acknowledge it.
    Reconcile(reconcile::Args),
    /// Print a shell completion script.
    ///
    /// Example: brewctl completions bash > /etc/bash_completion.d/brew
    Completions {
        /// The shell to generate the script for.
        shell: Shell,
    },
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::Order(args) => order::run(args).await,
        Command::Trace(args) => trace::run(args).await,
        Command::TraceDemo(args) => trace::demo(args).await,
        Command::Stock(args) => stock::run(args).await,
        Command::Outbox(command) => outbox::run(command).await,
        Command::Dlq(command) => dlq::run(command).await,
        Command::Audit(args) => audit::run(args).await,
        Command::Console(args) => console::run(args).await,
        Command::Topics(args) => topics::run(args).await,
        Command::Wait => {
            Interrupt::listen()?.heard().await;
            Ok(ExitCode::SUCCESS)
        }
        Command::EndOffsets(args) => end_offsets::run(args).await,
        Command::Local(command) => local::run(command).await,
        Command::Lab(command) => steps::run(command).await,
        Command::Demo(args) => demo::run(args).await,
        Command::DualWrite(args) => dual_write::run(args).await,
        Command::Shop(args) => shop::run(args).await,
        Command::Load(args) => load::run(args).await,
        Command::Bench(args) => bench::run(args).await,
        Command::Storm(args) => shop::storm(args).await,
        Command::Reconcile(args) => reconcile::run(args).await,
        Command::Verify(args) => verify::run(args).await,
        Command::Completions { shell } => {
            let is_brewctl = std::env::args_os()
                .next()
                .is_some_and(|path| std::path::Path::new(&path).ends_with("brewctl"));
            let name = if is_brewctl { "brewctl" } else { "brew" };
            clap_complete::generate(shell, &mut Args::command(), name, &mut std::io::stdout());
            Ok(ExitCode::SUCCESS)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_options_clash() {
        Args::command().debug_assert();
    }
}
