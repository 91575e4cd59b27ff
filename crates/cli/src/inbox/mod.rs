//! `brewctl inbox`: the commands for the authors of consumers.

mod verify;

use std::process::ExitCode;

use cli_common::selftest::consumer;

use crate::target::Target;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Test that a consumer, in any language, applies each event exactly once.
    ///
    /// Starts the command, and sends it duplicates, equal outbox ids from two outboxes and an unreadable record. Then
    /// locks --table, kills the command while it waits for the lock, and starts it again. Use a scratch database.
    #[command(after_help = "Example: brewctl inbox selftest --table ratings_seen \
        --count 'select count(*) from ratings_seen where id = $1' -- python3 consume.py")]
    Selftest {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        args: consumer::Args,
    },
    /// Find the events that a consumer group has passed, but that its inbox lacks, as after a restore.
    ///
    /// Exits with 1 if any are missing. With --rewind, the group reads them again.
    Verify(verify::Args),
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Selftest { target, args } => consumer::run_with(&args, || target.kafka(false)).await,
        Command::Verify(args) => verify::run(args).await,
    }
}
