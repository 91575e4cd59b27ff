//! The `brew` command, which is also installed as `brewctl`.

mod because;
mod bench;
mod commands;
mod demo;
mod dlq;
mod dual_write;
mod end_offsets;
mod interrupt;
mod lab;
mod load;
mod local;
mod moment;
mod money;
mod order;
mod outbox;
mod output;
mod reconcile;
mod resources;
mod shop;
mod stock;
mod target;
mod topics;
mod trace;
mod verify;

use std::process::ExitCode;

use clap::Parser;

/// Runs the command line of this process.
#[tokio::main]
pub async fn main() -> ExitCode {
    match commands::run(commands::Args::parse()).await {
        Ok(code) => code,
        Err(error) => {
            output::note(format_args!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}
