//! Checks that an outbox, and a program that writes to it, follow the rules in `docs/outbox/writers.md`.
//!
//! The checks insert and delete rows, so they are meant for a development database. [`consumer`] checks a consumer.

pub mod consumer;
mod database;
mod writer;

use std::process::ExitCode;

use serde_json::json;
use telemetry::output::{line, note, table, verdict};

#[derive(clap::Args)]
pub struct Args {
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

/// The result of one check.
struct Check {
    name: &'static str,
    /// `Ok` describes what the check found. `Err` describes the problem and how to fix it.
    result: Result<String, String>,
}

impl Check {
    fn new(name: &'static str, result: Result<String, String>) -> Self {
        Self { name, result }
    }

    fn passed(&self) -> bool {
        self.result.is_ok()
    }

    fn text(&self) -> &str {
        self.result.as_ref().unwrap_or_else(|problem| problem)
    }

    /// Returns the check's title for the printed table. The JSON output uses `name` instead, which must not change
    /// because scripts depend on it.
    fn title(&self) -> &'static str {
        match self.name {
            "three columns are enough" => "a three-column INSERT works",
            "the outbox has a name" => "the outbox has a source name",
            "ids are drawn one by one" => "the id sequence is not cached",
            "what could not be sent is refused" => "invalid rows are rejected",
            "its event can be read" => "the writer's event is well formed",
            "its ids commit in their order" => "the writer commits an aggregate's events in id order",
            _ => self.name,
        }
    }
}

/// Runs the checks. The exit code is 0 if all pass, and 1 otherwise.
pub async fn run(args: &Args) -> anyhow::Result<ExitCode> {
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
    show(&checks, args.json)?;
    Ok(if checks.iter().all(Check::passed) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn show(checks: &[Check], as_json: bool) -> anyhow::Result<()> {
    if as_json {
        let to_json =
            |check: &Check| json!({ "check": check.name, "holds": check.passed(), "found": check.text() });
        line(serde_json::to_string_pretty(&checks.iter().map(to_json).collect::<Vec<_>>())?);
        return Ok(());
    }
    let mut table = table();
    table.set_content_arrangement(comfy_table::ContentArrangement::Dynamic);
    table.set_header(["", "check", "result"]);
    for check in checks {
        table.add_row([if check.passed() { "✓" } else { "✗" }, check.title(), check.text()]);
    }
    line(table);
    let failed = checks.iter().filter(|check| !check.passed()).count();
    let summary = if failed == 0 { "all checks passed".to_owned() } else { format!("{failed} failed") };
    line(verdict(&format!("selftest: {summary}"), failed == 0));
    Ok(())
}
