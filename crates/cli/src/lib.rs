//! The `brew` command, which is also installed as `brewctl`.

mod attribution;
mod audit;
mod commands;
mod console;
mod dlq;
mod end_offsets;
mod force;
mod inbox;
mod offer;
mod outbox;
mod publisher;
mod selection;
mod selftest;
mod shop;
mod status;
mod topics;

use std::process::ExitCode;

/// Parses this process's arguments, runs the subcommand and returns its exit code.
#[tokio::main]
pub async fn main() -> ExitCode {
    match commands::run().await {
        Ok(code) => code,
        Err(error) => {
            telemetry::output::note(format_args!("error: {error:#}"));
            commands::mention_dev_variables();
            ExitCode::FAILURE
        }
    }
}
