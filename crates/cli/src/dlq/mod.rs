//! `brewctl dlq`: the commands for records that consumers could not parse or apply.

mod decide;
mod inspect;
mod release;
mod selector;

use std::process::ExitCode;

use clap::Subcommand;

use crate::force::Force;
use selector::QueueSelector;

#[derive(Subcommand)]
pub(crate) enum Command {
    /// List the dead letters that have not been redriven or discarded.
    #[command(aliases = ["status", "parked"])]
    List {
        #[command(flatten)]
        selector: QueueSelector,
        /// Print JSON, for scripts.
        #[arg(long)]
        json: bool,
    },
    /// Show a dead letter's reason, headers and payload.
    Show(inspect::Show),
    /// Send dead letters back to their original topics, in order.
    ///
    /// Consumers skip any event that they have already applied. A reader without an inbox sees a duplicate.
    #[command(alias = "retry")]
    Redrive {
        #[command(flatten)]
        decision: decide::Decision,
        #[command(flatten)]
        force: Force,
        /// Redrive events although the consumer has not held their keys, which have newer records.
        #[arg(long)]
        out_of_order: bool,
        /// Redrive old events although a consumer may have applied them, and pruned their ids since.
        #[arg(long)]
        even_if_pruned: bool,
    },
    /// Discard dead letters permanently and unblock their aggregates.
    #[command(alias = "skip")]
    Discard(decide::Decision),
    /// Unblock an aggregate that is blocked by a dead letter which Kafka has since deleted, or whose event is applied.
    Release(release::Args),
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { selector, json } => inspect::list(&selector, json).await,
        Command::Show(args) => inspect::show(args).await,
        Command::Redrive { decision, force, out_of_order, even_if_pruned } => {
            decide::redrive(decision, force, decide::Waivers { out_of_order, even_if_pruned }).await
        }
        Command::Release(args) => release::run(args).await,
        Command::Discard(decision) => decide::discard(decision).await,
    }
}
