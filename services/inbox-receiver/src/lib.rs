//! Reads Kafka and posts each event to an application, which applies it with `inbox_accept`.
//!
//! An HTTP status is not proof. An offset passes a record only when the event's id is in the application's inbox, or
//! when the event is stored there to wait. Start with `rules/mod.rs`.

mod batch;
mod clients;
mod collisions;
mod delivery_line;
mod doctor;
mod endpoint;
mod event;
mod membership;
mod monitor;
mod partitions;
pub mod protocol;
mod receiver;
mod report;
mod retention;
mod rules;
mod serve;
mod settings;
mod start_time;
mod store;

use std::{io::Write, time::Duration};

use clap::{Parser, Subcommand};
use outbox::admin::finding::{Report, Selection};

/// Reads Kafka and posts each event to your application, as a CloudEvent. Set DATABASE_URL and KAFKA_BROKERS.
#[derive(Parser)]
#[command(name = "inbox-receiver", version)]
struct Args {
    #[command(flatten)]
    flags: settings::Flags,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Check the inbox, the topics and the handler's address, and that events are being consumed. Changes nothing.
    Doctor {
        /// Print the findings as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Exit with 0 if the receiver on this machine is ready.
    Healthcheck,
}

/// Runs the program with the arguments of this process.
pub async fn main() -> anyhow::Result<()> {
    let Args { flags, command } = Args::parse();
    if let Some(Command::Doctor { json }) = command {
        return print_report(&doctor::check(flags.load()).await, json);
    }
    let settings = flags.load()?;
    if let Some(Command::Healthcheck) = command {
        return Ok(runtime::healthcheck(settings.admin.address).await?);
    }
    settings.validate()?;

    let telemetry = telemetry::init("inbox-receiver")?;
    runtime::fault::arm_from_env()?;
    let shutdown = runtime::shutdown_within(true, Duration::from_millis(settings.drain_grace_ms))?;
    let result = serve::run(settings, shutdown).await;
    tokio::task::spawn_blocking(|| telemetry.finish()).await?;
    result
}

fn print_report(report: &Report, json: bool) -> anyhow::Result<()> {
    let text = if json { report.to_json() } else { report.display(&Selection::default()) };
    writeln!(std::io::stdout(), "{}", telemetry::escape_controls(&text))?;

    let problems = report.problem_count();
    anyhow::ensure!(problems == 0, "{problems} problem(s) found");
    Ok(())
}
