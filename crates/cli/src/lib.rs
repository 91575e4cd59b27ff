//! The `brew` command, which is also installed as `brewctl`.

mod audit;
mod because;
mod commands;
mod console;
mod dlq;
mod end_offsets;
mod moment;
mod order;
mod outbox;
mod reconcile;
mod stock;
mod target;
mod topics;
mod verify;

use std::process::ExitCode;

use clap::Parser;

/// Runs the command line of this process.
#[tokio::main]
pub async fn main() -> ExitCode {
    match commands::run(commands::Args::parse()).await {
        Ok(code) => code,
        Err(error) => {
            lab::output::note(format_args!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}
