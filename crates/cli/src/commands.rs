//! The top-level subcommands, and their dispatch.

use std::{path::PathBuf, process::ExitCode};

use clap::{
    CommandFactory, FromArgMatches, Parser, Subcommand,
    error::{ContextKind, ErrorKind},
};
use clap_complete::Shell;
use local_dev::{dev, interrupt::Interrupt, local, profile::state_root};
use telemetry::output::note;

use crate::{audit, console, dlq, end_offsets, inbox, outbox, publisher, shop, status, topics};

/// Operate Brew, a transactional outbox for Postgres and Kafka.
#[derive(Parser)]
#[command(name = "brew", version)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run Postgres, Kafka and Brew around your application, for development.
    ///
    /// Uses DATABASE_URL and KAFKA_BROKERS if they are set, and otherwise starts local servers whose data stays in the
    /// folder .brew or in Docker. Installs the outbox and the inbox, creates the topics, and runs the publisher, the
    /// receivers and the console until Ctrl-C.
    Dev(dev::Args),
    // These two take their help from the publisher's options.
    Migrate(publisher::MigrateArgs),
    Doctor(publisher::DoctorArgs),
    /// Show what needs attention in all outboxes and consumers, with the next command for each finding.
    ///
    /// Exits with 1 if anything is wrong or could not be checked. It can take a minute to tell a stuck consumer from a
    /// slow one.
    Status(status::Args),
    /// Inspect and manage outboxes.
    #[command(subcommand)]
    Outbox(outbox::Command),
    /// Serve the web console and the HTTP API (docs/operations/console.md).
    Console(console::Args),
    /// Place, show, watch, list and cancel orders.
    Order(shop::order::OrderArgs),
    /// Show or add stock.
    Stock(shop::stock::StockArgs),
    /// Inspect, manage and test consumers.
    #[command(subcommand)]
    Inbox(inbox::Command),
    /// Inspect, redrive or discard dead letters (records that a consumer could not apply).
    #[command(subcommand)]
    Dlq(dlq::Command),
    /// Show the audit trail of operator actions, newest first.
    Audit(audit::Args),
    /// Create the Kafka topics that --topic names, or else those of the coffee-shop demo.
    Topics(topics::Args),
    /// Sleep until SIGTERM. Keeps a pod alive for `kubectl exec`.
    Wait,
    /// Show the end offsets of the Kafka topics that --topic names, or else those of the coffee-shop demo.
    EndOffsets(end_offsets::Args),
    /// Manage a local Postgres and Kafka, with or without Docker.
    #[command(subcommand)]
    Local(local::Command),
    #[cfg(feature = "lab")]
    #[command(flatten)]
    Lab(lab::Command),
    /// Check that the databases, the topics and the payment ledger are consistent.
    ///
    /// Exit codes: 0 if all invariants hold, 1 if any is broken, 2 if some could not be checked.
    Verify(shop::verify::Args),
    /// After a database restore, list what was recovered and what was lost, and record that you have seen the list.
    Reconcile(shop::reconcile::Args),
    /// Print a shell completion script.
    ///
    /// Example: brewctl completions bash > /etc/bash_completion.d/brew
    Completions {
        /// The shell to generate the script for.
        shell: Shell,
    },
}

/// The help lists these commands first, and all others under the demo's heading.
const OUTBOX_COMMANDS: [&str; 13] = [
    "dev",
    "migrate",
    "doctor",
    "status",
    "outbox",
    "console",
    "inbox",
    "dlq",
    "audit",
    "topics",
    "end-offsets",
    "wait",
    "completions",
];

/// Parses the process's arguments. The help needs a template, because clap has only one heading for subcommands.
fn parse() -> Args {
    let program = Args::command();
    let list = |is_for_outbox| {
        let commands = program
            .get_subcommands()
            .filter(|command| OUTBOX_COMMANDS.contains(&command.get_name()) == is_for_outbox);
        let summaries = commands.map(|command| {
            format!("  {:<12} {}\n", command.get_name(), command.get_about().cloned().unwrap_or_default())
        });
        summaries.collect::<String>()
    };
    let template = format!(
        "{{about}}\n\nUsage: {{usage}}\n\nCommands:\n{}\nCommands of the coffee-shop demo:\n{}\nOptions:\n{{options}}",
        list(true),
        list(false)
    );
    let matches = program.help_template(template).try_get_matches();
    matches.and_then(|matches| Args::from_arg_matches(&matches)).unwrap_or_else(|error| {
        if error.kind() == ErrorKind::MissingRequiredArgument {
            mention_dev_variables();
        }
        let unknown = error.get(ContextKind::InvalidSubcommand);
        if unknown.is_some_and(|name| name.to_string() == "replay")
            && error.kind() == ErrorKind::InvalidSubcommand
        {
            note("hint: `brewctl inbox replay` makes a consumer apply old events again");
        }
        error.exit()
    })
}

/// In the folder of `brewctl dev`, a command most often fails because that command has stopped.
pub(crate) fn mention_dev_variables() {
    let file = state_root().join("dev.env");
    let is_dev = std::env::args_os().nth(1).is_some_and(|command| command == "dev");
    let has_addresses = ["DATABASE_URL", "KAFKA_BROKERS"].iter().all(|name| std::env::var_os(name).is_some());

    if file.exists() && !is_dev && !has_addresses && dev::Running::find().urls.is_empty() {
        note(format_args!(
            "hint: for the servers of `brewctl dev`, start it and run `. {}` first",
            file.display()
        ));
    }
}

pub(crate) async fn run() -> anyhow::Result<ExitCode> {
    // Otherwise, a variable that is not UTF-8 would count as unset, and the command could use another database.
    settings::environment()?;

    match parse().command {
        Command::Dev(args) => dev::run(args).await,
        Command::Migrate(args) => publisher::migrate(args).await,
        Command::Doctor(args) => publisher::doctor(args).await,
        Command::Status(args) => status::run(args).await,
        Command::Order(args) => shop::order::run(args).await,
        Command::Stock(args) => shop::stock::run(args).await,
        Command::Outbox(command) => outbox::run(command).await,
        Command::Inbox(command) => inbox::run(command).await,
        Command::Dlq(command) => dlq::run(command).await,
        Command::Audit(args) => audit::run(args).await,
        Command::Console(args) => console::run(args).await,
        Command::Topics(args) => topics::run(args).await,
        Command::Wait => {
            Interrupt::listen()?.wait().await;
            Ok(ExitCode::SUCCESS)
        }
        Command::EndOffsets(args) => end_offsets::run(args).await,
        Command::Local(command) => local::run(command).await,
        #[cfg(feature = "lab")]
        Command::Lab(command) => lab::run(command).await,
        Command::Reconcile(args) => shop::reconcile::run(args).await,
        Command::Verify(args) => shop::verify::run(args).await,
        Command::Completions { shell } => {
            let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
            let name = if program.ends_with("brewctl") { "brewctl" } else { "brew" };
            clap_complete::generate(shell, &mut Args::command(), name, &mut std::io::stdout());
            Ok(ExitCode::SUCCESS)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_definition_passes_the_consistency_checks_of_clap() {
        Args::command().debug_assert();
    }
}
