//! Checks that an outbox, and a program that writes to it, follow the rules in `docs/outbox/writers.md`.
//!
//! The checks insert and delete rows, so they are meant for a development database. [`consumer`] checks a consumer.

mod check;
pub(crate) mod consumer;
mod database;
mod writer;

use std::process::ExitCode;

use telemetry::output::note;

use check::{Check, report};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// URL of the outbox's database (postgres://user:password@host:port/name).
    #[arg(long, env = "BREW_OUTBOX_URL", hide_env_values = true)]
    url: String,
    /// The DATABASE_URL for the writer, if it differs from --url. Most drivers reject a URL with ?schema=.
    #[arg(long, env = "BREW_WRITER_URL", hide_env_values = true)]
    writer_url: Option<String>,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
    /// The writer command to test, after `--`. It gets a new aggregate id as its last argument, and the database's URL
    /// in DATABASE_URL. It must append one event for that aggregate and commit.
    #[arg(last = true)]
    writer: Vec<String>,
}

pub(crate) async fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let mut checks = database::check(&args.url).await?;
    let outbox_is_valid = checks.iter().all(Check::passed);
    match args.writer.split_first() {
        Some((program, arguments)) if outbox_is_valid => {
            let writer_url = args.writer_url.as_ref().unwrap_or(&args.url);
            checks.extend(writer::check(&args.url, writer_url, program, arguments).await?);
        }
        Some(_) => note("the writer was not run: fix the outbox first"),
        None => {}
    }
    report(&checks, args.json)
}
