//! `brewctl outbox wait`, with which an application's tests wait for its events to take effect.

use std::{process::ExitCode, time::Duration};

use anyhow::{Context, ensure};
use database::ConnectionString;
use operations::{Database, outstanding::Outstanding};
use outbox::shared::{Schemas, matching_schemas, outbox_outside_search_path};
use telemetry::output::{line, note, printable};
use tokio::time::{Instant, sleep, timeout};

use super::selector::{OutboxSelector, PipelineSelector};
use crate::selection::dev_services;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A check may outlast --timeout by this much, so that the last one can still report a cause.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: PipelineSelector,
    /// How long to wait for events that may still be applied.
    #[arg(long, default_value = "30s", value_parser = humantime::parse_duration)]
    timeout: Duration,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    let choice = timeout(CHECK_TIMEOUT, require_schema(&args.selector.outboxes)).await;
    choice.context("Postgres does not answer")??;

    let databases = args.selector.all().await?;
    let kafka = args.selector.target().kafka_for(&databases)?;
    let mut outstanding = Outstanding::new(&databases, &kafka, args.selector.advisor().await)?;

    loop {
        let check = timeout(CHECK_TIMEOUT, outstanding.check()).await;
        let obstacles = check.context("Postgres or Kafka does not answer")??;
        if obstacles.is_empty() {
            report_success(&mut outstanding).await;
            return Ok(ExitCode::SUCCESS);
        }

        let is_stuck = obstacles.iter().any(|obstacle| obstacle.needs_operator);
        if is_stuck || started.elapsed() >= args.timeout {
            match is_stuck {
                true => note("error: an event is stuck"),
                false => note(format_args!("error: not all events were applied within {:?}", args.timeout)),
            }
            obstacles.iter().for_each(|obstacle| note(format_args!("  {}", printable(&obstacle.text))));
            return Ok(ExitCode::FAILURE);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A comparison that fails only causes a warning, because a test's Kafka login may lack access to the records.
async fn report_success(outstanding: &mut Outstanding<'_>) {
    let compare = async { anyhow::Ok(timeout(CHECK_TIMEOUT, outstanding.warnings()).await??) };
    let warnings =
        compare.await.unwrap_or_else(|error| vec![format!("cannot compare the inboxes: {error:#}")]);
    if warnings.is_empty() {
        return line("all events are applied");
    }

    warnings.iter().for_each(|warning| note(format_args!("warning: {}", printable(warning))));
    note("After `brewctl inbox watch`, a skipped event makes this command fail.");
    line("the consumers have read all events, but may have skipped some");
}

/// The application may write to an outbox that the URL does not reach. The wait would then succeed too early.
async fn require_schema(selector: &OutboxSelector) -> anyhow::Result<()> {
    let databases = selector.all().await?;
    for database in databases.all() {
        if databases.all().len() == 1 || dev_services(&database.url).is_some() {
            require_schema_of(database).await?;
        }
    }
    Ok(())
}

async fn require_schema_of(database: &Database) -> anyhow::Result<()> {
    if database.url.parse::<ConnectionString>()?.get("schema").is_some() {
        return Ok(());
    }

    let client = database.open().await?;
    let schemas = matching_schemas(&client, "*", Schemas::WithOutbox).await?;
    ensure!(
        schemas.len() <= 1 && outbox_outside_search_path(&client).await?.is_none(),
        "the database URL does not reach every outbox (schemas: {}); add ?schema=* for all or ?schema=NAME for \
         one, or start `brewctl dev` with --reset --schema NAME",
        printable(&schemas.join(", "))
    );
    Ok(())
}
