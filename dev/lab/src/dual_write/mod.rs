//! The two ways that fail, as a lesson: a writer that tells the database and Kafka one after the other, and dies
//! between the two; beside the outbox, which dies at the same place.

mod writer;

use std::{os::unix::process::ExitStatusExt, process::ExitCode};

use anyhow::{Context, bail};
use clap::ValueEnum;
use nix::sys::signal::Signal;
use operations::{shop::ORDERS, verify::audit};

use crate::{
    local::{self, Profile, State},
    output::{line, note, table, verdict},
    steps,
};

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Way {
    /// Send the event to Kafka, then store the order in Postgres.
    KafkaFirst,
    /// Store the order in Postgres, then send the event to Kafka.
    DbFirst,
}

impl Way {
    fn name(self) -> &'static str {
        match self {
            Self::KafkaFirst => "kafka-first",
            Self::DbFirst => "db-first",
        }
    }
}

#[derive(clap::Args)]
pub struct Args {
    /// The order of the two writes.
    way: Way,
    /// Internal: act as the writer on this database, and crash between the two writes.
    #[arg(long, hide = true, requires = "brokers")]
    database: Option<String>,
    #[arg(long, hide = true, requires = "database")]
    brokers: Option<String>,
}

/// What there is after a writer has died and everything else has run to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sight {
    orders: usize,
    events: usize,
    reservations: usize,
    lost: usize,
    phantoms: usize,
}

impl Sight {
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

/// Exit codes: 0 the lesson came out as it is told, 1 it did not.
pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    if let (Some(database), Some(brokers)) = (&args.database, &args.brokers) {
        writer::write_and_die(args.way, database, brokers).await?;
    }
    let profile = Profile::named("dual-write");
    let (naive, examples, outbox) =
        local::with_servers(&profile, async |state| tell(&state, args.way).await).await?;
    show(args.way, naive, &examples, outbox);
    let good = naive == wanted(args.way) && outbox == OUTBOX;
    let text = match (good, args.way) {
        (true, Way::KafkaFirst) => {
            "kafka-first reserved stock for an order that does not exist; the outbox stayed consistent"
        }
        (true, Way::DbFirst) => "db-first stored an order but lost its event; the outbox stayed consistent",
        (false, _) => "the counts differ from the expected result",
    };
    line(verdict(text, good));
    Ok(if good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn wanted(way: Way) -> Sight {
    match way {
        Way::KafkaFirst => Sight { orders: 0, events: 1, reservations: 1, lost: 0, phantoms: 1 },
        Way::DbFirst => Sight { orders: 1, events: 0, reservations: 0, lost: 1, phantoms: 0 },
    }
}

/// The event is there twice, and has taken effect once.
const OUTBOX: Sight = Sight { orders: 1, events: 2, reservations: 1, lost: 0, phantoms: 0 };

async fn tell(state: &State, way: Way) -> anyhow::Result<(Sight, Vec<String>, Sight)> {
    steps::db_init(state).await?;
    steps::topic_create(state).await?;
    note(format_args!("  {}: placing one order; the writer crashes between its two writes", way.name()));
    die_between(state, way).await?;
    steps::run_consumer(state, false).await?.must_succeed()?;
    let (naive, examples) = look(state).await?;

    note("  outbox: placing one order; the publisher crashes between sending and marking the row");
    steps::run_service(state, 1).await?;
    if !steps::chaos_kill_publisher(state, 1, &steps::Delivery::default(), false).await?.crashed {
        bail!("the publisher did not crash as expected");
    }
    steps::run_publisher(state, None, &steps::Delivery::default(), false).await?.must_succeed()?;
    steps::run_consumer(state, false).await?.must_succeed()?;
    let (both, _) = look(state).await?;
    Ok((naive, examples, both.since(naive)))
}

/// The writer is a process of its own, so that it can really die.
async fn die_between(state: &State, way: Way) -> anyhow::Result<()> {
    let database = operations::database_url(state.postgres_url()?, ORDERS)?;
    let end = tokio::process::Command::new(std::env::current_exe()?)
        .args(["dual-write", way.name(), "--database", &database, "--brokers", state.brokers()?])
        .status()
        .await
        .context("failed to start the writer")?;
    if end.signal() == Some(Signal::SIGABRT as i32) { Ok(()) } else { bail!("the writer exited with {end}") }
}

/// Looks at everything; with what verify finds lost or invented.
async fn look(state: &State) -> anyhow::Result<(Sight, Vec<String>)> {
    let (totals, findings) = audit(&state.servers()?).await?;
    let broken = |name: &str| -> Vec<String> {
        let found = findings.iter().filter(|finding| finding.invariant.starts_with(name));
        found.flat_map(|finding| finding.broken.iter().cloned()).collect()
    };
    let (lost, phantoms) = (broken("no lost event"), broken("no phantom"));
    let sight = Sight {
        orders: totals.orders_by_status.values().sum(),
        events: totals.order_records,
        reservations: totals.reservations,
        lost: lost.len(),
        phantoms: phantoms.len(),
    };
    Ok((sight, lost.into_iter().chain(phantoms).collect()))
}

fn show(way: Way, naive: Sight, examples: &[String], outbox: Sight) {
    let mut table = table();
    table.set_header(["approach", "orders", "events", "reservations", "lost", "phantom"]);
    for (name, sight) in [(way.name(), naive), ("outbox", outbox)] {
        let counts = [sight.orders, sight.events, sight.reservations, sight.lost, sight.phantoms];
        table.add_row(std::iter::once(name.to_owned()).chain(counts.iter().map(usize::to_string)));
    }
    line(table);
    for example in examples {
        line(format_args!("verify, after {}: {example}", way.name()));
    }
}
