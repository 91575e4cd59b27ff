//! Demonstrates the dual-write problem. A writer updates Postgres and Kafka one after the other, and crashes between
//! the two writes. For comparison, an outbox publisher then crashes between sending a record and marking its row.

mod writer;

use std::{os::unix::process::ExitStatusExt, process::ExitCode};

use anyhow::{Context, bail};
use local_dev::{
    local::{self, State},
    profile::Profile,
};
use nix::sys::signal::Signal;
use operations::shop::{ORDERS, verify::audit};
use telemetry::output::{line, note, table, verdict};

use crate::steps;
use writer::WriteOrder;

#[derive(clap::Args)]
pub struct Args {
    /// The order of the two writes.
    way: WriteOrder,
    /// Internal: act as the writer on this database, and crash between the two writes.
    #[arg(long, hide = true, requires = "brokers")]
    database: Option<String>,
    #[arg(long, hide = true, requires = "database")]
    brokers: Option<String>,
}

/// What Postgres and Kafka contain after the crash, once inventory-service has consumed the topic. A lost event is in
/// Postgres but not in Kafka, and a phantom event is in Kafka but not in Postgres.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Counts {
    orders: usize,
    events: usize,
    reservations: usize,
    lost: usize,
    phantoms: usize,
}

impl Counts {
    fn since(self, before: Self) -> Self {
        Self {
            orders: self.orders - before.orders,
            events: self.events - before.events,
            reservations: self.reservations - before.reservations,
            lost: self.lost - before.lost,
            phantoms: self.phantoms - before.phantoms,
        }
    }
}

/// Runs two experiments, and prints their counts side by side. The first crashes a writer between its two writes, and
/// the second crashes an outbox publisher. Exits with 1 if the counts differ from the expected ones.
pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    if let (Some(database), Some(brokers)) = (&args.database, &args.brokers) {
        writer::write_and_abort(args.way, database, brokers).await?;
    }
    let profile = Profile::named("dual-write");
    let (naive, examples, outbox) =
        local::with_servers(&profile, async |state| run_both(&state, args.way).await).await?;
    show(args.way, naive, &examples, outbox);
    let good = naive == expected_counts(args.way) && outbox == OUTBOX;
    let text = match (good, args.way) {
        (true, WriteOrder::KafkaFirst) => {
            "kafka-first reserved stock for an order that does not exist; the outbox stayed consistent"
        }
        (true, WriteOrder::DbFirst) => {
            "db-first stored an order but lost its event; the outbox stayed consistent"
        }
        (false, _) => "the counts differ from the expected result",
    };
    line(verdict(text, good));
    Ok(if good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn expected_counts(way: WriteOrder) -> Counts {
    match way {
        WriteOrder::KafkaFirst => Counts { orders: 0, events: 1, reservations: 1, lost: 0, phantoms: 1 },
        WriteOrder::DbFirst => Counts { orders: 1, events: 0, reservations: 0, lost: 1, phantoms: 0 },
    }
}

/// The expected counts with the outbox: the event is in Kafka twice and takes effect once.
const OUTBOX: Counts = Counts { orders: 1, events: 2, reservations: 1, lost: 0, phantoms: 0 };

async fn run_both(state: &State, way: WriteOrder) -> anyhow::Result<(Counts, Vec<String>, Counts)> {
    steps::prepare_servers(state).await?;
    note(format_args!("  {}: placing one order; the writer crashes between its two writes", way.name()));
    run_crashing_writer(state, way).await?;
    steps::run_consumer(state, false).await?;
    let (naive, examples) = count_outcomes(state).await?;

    note("  outbox: placing one order; the publisher crashes between sending and marking the row");
    steps::run_service(state, 1).await?;
    if !steps::chaos_kill_publisher(state, 1, &steps::Delivery::default(), false).await?.crashed {
        bail!("the publisher did not crash as expected");
    }
    steps::run_publisher(state, None, &steps::Delivery::default(), false).await?;
    steps::run_consumer(state, false).await?;
    let (both, _) = count_outcomes(state).await?;
    Ok((naive, examples, both.since(naive)))
}

/// Runs the writer as a separate process, so that it can really crash.
async fn run_crashing_writer(state: &State, way: WriteOrder) -> anyhow::Result<()> {
    let database = state.database_url(ORDERS)?;
    let end = tokio::process::Command::new(std::env::current_exe()?)
        .args(["dual-write", way.name(), "--database", &database, "--brokers", state.brokers()?])
        .status()
        .await
        .context("failed to start the writer")?;
    if end.signal() == Some(Signal::SIGABRT as i32) { Ok(()) } else { bail!("the writer exited with {end}") }
}

/// Runs the checks of `brewctl verify`. Returns the counts, and descriptions of the lost events (missing from Kafka)
/// and the phantom events (missing from Postgres).
async fn count_outcomes(state: &State) -> anyhow::Result<(Counts, Vec<String>)> {
    let (totals, findings) = audit(&state.servers()?).await?;
    let broken = |name: &str| -> Vec<String> {
        let found = findings.iter().filter(|finding| finding.invariant.starts_with(name));
        found.flat_map(|finding| finding.broken.iter().cloned()).collect()
    };
    let (lost, phantoms) = (broken("no lost event"), broken("no phantom"));
    let counts = Counts {
        orders: totals.orders_by_status.values().sum(),
        events: totals.order_records,
        reservations: totals.reservations,
        lost: lost.len(),
        phantoms: phantoms.len(),
    };
    Ok((counts, lost.into_iter().chain(phantoms).collect()))
}

fn show(way: WriteOrder, naive: Counts, examples: &[String], outbox: Counts) {
    let mut table = table();
    table.set_header(["approach", "orders", "events", "reservations", "lost", "phantom"]);
    for (name, seen) in [(way.name(), naive), ("outbox", outbox)] {
        let counts = [seen.orders, seen.events, seen.reservations, seen.lost, seen.phantoms];
        table.add_row(std::iter::once(name.to_owned()).chain(counts.iter().map(usize::to_string)));
    }
    line(table);
    for example in examples {
        line(format_args!("verify, after {}: {example}", way.name()));
    }
}
