//! `brewctl dlq`: the commands for records that consumers could not parse or apply.

mod decide;
mod forget;
mod inspect;
mod release;
mod selector;

use std::process::ExitCode;

use clap::Subcommand;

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
    Redrive(decide::Redrive),
    /// Discard dead letters permanently and unblock their aggregates.
    #[command(alias = "skip")]
    Discard(decide::Decision),
    /// Unblock an aggregate that is blocked by a dead letter which Kafka has since deleted, or whose event is applied.
    Release(release::Args),
    /// Forget the decisions about dead letter topics that were replaced, as in a move to another cluster.
    ///
    /// An old decision would hide a new dead letter at the same position. Run this while the new topics are still
    /// empty. The audit trail keeps the decisions.
    Forget(forget::Args),
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { selector, json } => inspect::list(&selector, json).await,
        Command::Show(args) => inspect::show(args).await,
        Command::Redrive(args) => decide::redrive(args).await,
        Command::Release(args) => release::run(args).await,
        Command::Forget(args) => forget::run(args).await,
        Command::Discard(decision) => decide::discard(decision).await,
    }
}
